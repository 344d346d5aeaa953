import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.spring.AccedeAutoConfiguration;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.samples.Reminder;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** An application's own managers. They use no connection, so the data source's hook cannot help. */
@SuppressWarnings("serial")
class TransactionManagersTest {
    static class Manager extends AbstractPlatformTransactionManager {
        private final List<String> steps = new ArrayList<>();

        @Override
        protected Object doGetTransaction() {
            return new Object();
        }

        @Override
        protected void doBegin(Object transaction, TransactionDefinition definition) {
            steps.add("timeout " + determineTimeout(definition));
        }

        @Override
        protected void doCommit(DefaultTransactionStatus status) {
            steps.add("commit");
        }

        @Override
        protected void doRollback(DefaultTransactionStatus status) {
            steps.add("rollback");
        }
    }

    static final class FinalManager extends PrivateConstructor {
    }

    static class FinalMethod extends Manager {
        @Override
        protected final void doRollback(DefaultTransactionStatus status) {
        }
    }

    private static class PrivateConstructor extends Manager {
    }

    static Stream<Manager> managers() {
        return Stream.of(new Manager(), new FinalManager(), new FinalMethod(), new PrivateConstructor());
    }

    private static void with(Manager manager, Consumer<PlatformTransactionManager> test) {
        try (var app = new AnnotationConfigApplicationContext()) {
            app.register(AccedeAutoConfiguration.class);
            app.registerBean(PlatformTransactionManager.class, () -> manager);
            app.refresh();
            test.accept(app.getBean(PlatformTransactionManager.class));
        }
    }

    @ParameterizedTest
    @MethodSource("managers")
    void setRollbackOnlyRollsBackTheGlobalTransactionUnlessItIsReadOnly(Manager manager) {
        with(manager, bean -> {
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

    @ParameterizedTest
    @MethodSource("managers")
    void synchronizationWaitsForTheGlobalOutcome(Manager manager) {
        var heard = new ArrayList<String>();
        with(manager, bean -> Support.rollBack(() -> new TransactionTemplate(bean).executeWithoutResult(
                status -> TransactionSynchronizationManager.registerSynchronization(new Reminder(heard)))));
        assertEquals(List.of(), heard);
    }

    @Test
    void beanKeepsItsClassItsStateAndItsSetters() {
        with(new Manager(), bean -> {
            Manager manager = assertInstanceOf(Manager.class, bean);
            manager.setDefaultTimeout(7);
            new TransactionTemplate(bean).executeWithoutResult(status -> { });
            assertEquals(List.of("timeout 7", "commit"), manager.steps);
        });
    }
}
