import accede.XidContext;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import org.junit.jupiter.api.Test;

/** Batches that are filled in a transaction and executed after it, as by MyBatis under an enclosing transaction. */
class BatchTest {
    private static void add(PreparedStatement insert, String name) throws SQLException {
        insert.setString(1, name);
        insert.addBatch();
    }

    @Test
    void batchOfARolledBackTransactionIsRefusedAndDropped() throws Exception {
        try (var items = new Items(Items.Driver.MYSQL, Items.PROXY, 1); var connection = items.source.getConnection();
                var insert = connection.prepareStatement(items.sql(Items.INSERT))) {
            Support.rollBack(() -> add(insert, "undone"));
            Support.assertSqlState("0A000", insert::executeBatch);
            add(insert, "next");
            XidContext.local(insert::executeBatch);
            items.expect("next");
        }
    }

    @Test
    void rollbackSparesWhatWasNotPendingInIt() throws Exception {
        try (var items = new Items(Items.Driver.MYSQL, Items.PROXY, 1); var connection = items.source.getConnection();
                var insert = connection.prepareStatement(items.sql(Items.INSERT))) {
            Support.rollBack(() -> {
                add(insert, "executed");
                insert.executeBatch();
                XidContext.local(() -> add(insert, "local"));
            });
            XidContext.local(insert::executeBatch);
            Support.rollBack(() -> add(insert, "cleared"));
            insert.clearBatch();
            Support.ACCEDE.transaction("fills", () -> add(insert, "committed"));
            XidContext.local(insert::executeBatch);
            items.expect("committed local");
        }
    }
}
