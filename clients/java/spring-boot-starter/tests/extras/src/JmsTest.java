import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.XidContext;
import accede.spring.AccedeAutoConfiguration;
import jakarta.jms.ConnectionFactory;
import java.util.ArrayList;
import java.util.List;
import javax.sql.DataSource;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jms.connection.CachingConnectionFactory;
import org.springframework.jms.connection.JmsTransactionManager;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.transaction.support.TransactionTemplate;

class JmsTest {
    private static final String BROKER = "vm://orders?broker.persistent=false&broker.useJmx=false";
    private static final String QUEUE = "orders";

    private final Customers rows = new Customers(1, true);
    private final AnnotationConfigApplicationContext app = new AnnotationConfigApplicationContext();
    private JmsTemplate jms;
    private TransactionTemplate inDatabase;
    private TransactionTemplate inBroker;

    @BeforeEach
    void start() {
        app.registerBean("pool", DataSource.class, () -> rows.pool);
        app.registerBean("broker", ActiveMQConnectionFactory.class, () -> new ActiveMQConnectionFactory(BROKER));
        app.registerBean(CachingConnectionFactory.class,
                () -> new CachingConnectionFactory(app.getBean(ActiveMQConnectionFactory.class)));
        app.register(AccedeAutoConfiguration.class);
        app.refresh();
        ConnectionFactory broker = app.getBean(CachingConnectionFactory.class);
        jms = new JmsTemplate(broker);
        jms.setSessionTransacted(true);
        inDatabase = new TransactionTemplate(new DataSourceTransactionManager(app.getBean(DataSource.class)));
        inBroker = new TransactionTemplate(new JmsTransactionManager(broker));
    }

    @AfterEach
    void stop() {
        app.close();
    }

    private void send(String text) {
        jms.convertAndSend(QUEUE, text);
    }

    private void expect(String... texts) {
        send("end");
        var received = new ArrayList<>();
        for (Object text; !"end".equals(text = jms.receiveAndConvert(QUEUE));) {
            received.add(text);
        }
        assertEquals(List.of(texts), received);
    }

    @Test
    void messageThatWouldLeaveBeforeTheDecisionIsRefused() {
        Support.assertFailsInTransaction("XidContext.afterCommit", () -> send("at once"));
        for (var local : List.of(inDatabase, inBroker)) {
            Support.assertFailsInTransaction("XidContext.afterCommit",
                    () -> local.executeWithoutResult(_ -> send("at the local commit")));
        }
        Support.assertRollsBack("JMS", () -> Support.assertFails("JMS", () -> send("caught")));
        expect();
    }

    @Test
    void factoryThatAnAspectHasProxiedIsHookedToo() {
        var aspect = new ProxyFactory(new ActiveMQConnectionFactory(BROKER));
        aspect.setProxyTargetClass(true);
        jms.setConnectionFactory((ConnectionFactory) app.getBeanFactory().initializeBean(aspect.getProxy(), "traced"));
        Support.assertFailsInTransaction("XidContext.afterCommit", () -> send("at once"));
    }

    @Test
    void messageThatLeavesAfterTheDecisionIsSent() {
        Support.ACCEDE.transaction("hook", () -> XidContext.afterCommit(() -> send("hook")));
        for (var local : List.of(inDatabase, inBroker)) {
            local.executeWithoutResult(_ -> Support.ACCEDE.transaction("enclosed", () -> send("enclosed")));
        }
        expect("hook", "enclosed", "enclosed");
    }

    @Test
    void messageThatIsNoPartOfTheTransactionIsSent() {
        Support.rollBack(() -> {
            inBroker.executeWithoutResult(_ -> { });
            inDatabase.executeWithoutResult(_ -> XidContext.local(() -> send("local")));
            new JmsTemplate(app.getBean(CachingConnectionFactory.class)).convertAndSend(QUEUE, "not transacted");
        });
        expect("local", "not transacted");
    }
}
