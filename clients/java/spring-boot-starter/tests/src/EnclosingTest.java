import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.Accede;
import accede.Call;
import accede.XidContext;
import accede.spring.ActionMethods;
import jakarta.persistence.EntityManager;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;
import payments.Payments;
import shop.Customer;

/** Actions and sagas inside a Spring transaction that began before their global one. */
class EnclosingTest {
    private ConfigurableApplicationContext app;

    @Test
    void callIsRefusedInAnEnclosingTransactionInAtMode() throws Exception {
        check("ACCEDE_TEST_PROXY_URL", new Customers(1, true));
    }

    @Test
    void callIsRefusedInAnEnclosingTransactionInHeldMode() throws Exception {
        check("ACCEDE_TEST_HELD_URL", Customers.held(1, true));
    }

    private void check(String url, Customers rows) throws Exception {
        try (rows; var started = ActionsStarterTest.startTill(Customers.required(url))) {
            app = started;
            var jdbc = app.getBean(JdbcTemplate.class);
            var entities = app.getBean(EntityManager.class);
            Runnable read = () -> jdbc.queryForList("SELECT count(*) FROM customer");
            Runnable action = () -> app.getBean(Payments.class).book(Call.NEW);
            Runnable saga = () -> app.getBean(Accede.class)
                    .runSaga("trip", app.getBean(ActionMethods.class).step("seat.book", null));
            for (Runnable call : List.<Runnable>of(() -> global(action), saga, () -> global(saga))) {
                enclosing(() -> {
                    jdbc.update(Customers.INSERT, rows.email("written"));
                    global(() -> { });
                    assertRefused(call);
                    jdbc.update("DELETE FROM customer WHERE email = ?", rows.email("written"));
                });
                enclosing(() -> {
                    var customer = new Customer(rows.email("unflushed"), () -> { });
                    entities.persist(customer);
                    assertRefused(call);
                    entities.remove(customer);
                });
                enclosing(() -> {
                    read.run();
                    assertRefused(call);
                });
            }
            global(() -> inSpring(() -> {
                jdbc.update(Customers.INSERT, rows.email("inside"));
                action.run();
            }));
            rows.expect("inside");
            assertEquals(List.of(), app.getBean(Payments.class).heard());
        }
    }

    private static void assertRefused(Runnable call) {
        Support.assertContains("@GlobalTransaction outside @Transactional",
                assertThrows(IllegalStateException.class, call::run).getMessage());
    }

    private void global(Runnable work) {
        app.getBean(Accede.class).transaction("test", work::run);
    }

    private void enclosing(Runnable work) {
        XidContext.local(() -> inSpring(work));
    }

    private void inSpring(Runnable work) {
        new TransactionTemplate(app.getBean(PlatformTransactionManager.class))
                .executeWithoutResult(status -> work.run());
    }
}
