import accede.XidFilter;
import io.javalin.Javalin;
import io.javalin.http.Context;
import jakarta.servlet.DispatcherType;
import java.sql.SQLException;
import java.util.EnumSet;
import javax.sql.DataSource;

/** The wallet service: keeps the guests' balances. */
public final class Wallet {
    /** The address is that of {@code accede proxy}. */
    private static final DataSource POOL = Database.open("postgres://postgres@127.0.0.1:6543/wallet");

    /** The body of POST /pay. */
    record Payment(String owner, int euros) {
    }

    private Wallet() {
    }

    /** Joins the caller's transaction: the pool takes the XID from the request. */
    static void pay(Context http) throws SQLException {
        var payment = http.bodyValidator(Payment.class).check(body -> body.euros() >= 0, "euros is negative").get();
        try (var connection = POOL.getConnection();
                var update = connection.prepareStatement(
                        "UPDATE account SET euros = euros - ? WHERE owner = ? AND euros >= ?")) {
            update.setInt(1, payment.euros());
            update.setString(2, payment.owner());
            update.setInt(3, payment.euros());
            if (update.executeUpdate() == 0) {
                http.status(409).result(payment.owner() + " does not have " + payment.euros() + " euros");
            }
        }
    }

    static void account(Context http) throws SQLException {
        String owner = http.pathParam("owner");
        try (var connection = POOL.getConnection();
                var select = connection.prepareStatement("SELECT euros FROM account WHERE owner = ?")) {
            select.setString(1, owner);
            var row = select.executeQuery();
            if (row.next()) {
                http.result(owner + " has " + row.getLong(1) + " euros\n");
            } else {
                http.status(404).result(owner + " has no account\n");
            }
        }
    }

    /** Starts the service. */
    public static void main(String[] arguments) {
        Javalin.create(config -> {
            config.jetty.modifyServletContextHandler(
                    handler -> handler.addFilter(XidFilter.strict(), "/*", EnumSet.allOf(DispatcherType.class)));
            config.routes.post("/pay", Wallet::pay);
            config.routes.get("/accounts/{owner}", Wallet::account);
            config.routes.exception(SQLException.class, (error, http) -> http.status(500).result(error.getMessage()));
        }).start("127.0.0.1", 8081);
        System.out.println("the wallet serves http://127.0.0.1:8081");
    }
}
