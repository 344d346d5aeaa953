import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.spring.AccedeAutoConfiguration;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.samples.Reminder;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** An application's own manager. It uses no connection, so the data source's hook cannot help. */
@SuppressWarnings("serial")
class TransactionManagersTest {
    static class Manager extends AbstractPlatformTransactionManager {
        @Override
        protected Object doGetTransaction() {
            return new Object();
        }

        @Override
        protected void doBegin(Object transaction, TransactionDefinition definition) {
        }

        @Override
        protected void doCommit(DefaultTransactionStatus status) {
        }

        @Override
        protected void doRollback(DefaultTransactionStatus status) {
        }
    }

    private static void with(Consumer<PlatformTransactionManager> test) {
        try (var app = new AnnotationConfigApplicationContext()) {
            app.register(AccedeAutoConfiguration.class);
            app.registerBean(PlatformTransactionManager.class, Manager::new);
            app.refresh();
            test.accept(app.getBean(PlatformTransactionManager.class));
        }
    }

    @Test
    void setRollbackOnlyRollsBackTheGlobalTransactionUnlessItIsReadOnly() {
        with(bean -> {
            var local = new TransactionTemplate(bean);
            Support.assertRollsBack("setRollbackOnly",
                    () -> local.executeWithoutResult(TransactionStatus::setRollbackOnly));
            Support.ACCEDE.transaction("recovers", () -> {
                assertThrows(IllegalStateException.class, () -> local.executeWithoutResult(status -> {
                    throw new IllegalStateException();
                }));
                local.setReadOnly(true);
                local.executeWithoutResult(TransactionStatus::setRollbackOnly);
            });
        });
    }

    @Test
    void synchronizationWaitsForTheGlobalOutcome() {
        var heard = new ArrayList<String>();
        with(bean -> Support.rollBack(() -> new TransactionTemplate(bean).executeWithoutResult(
                status -> TransactionSynchronizationManager.registerSynchronization(new Reminder(heard)))));
        assertEquals(List.of(), heard);
    }
}
