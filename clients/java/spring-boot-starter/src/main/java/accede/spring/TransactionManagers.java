package accede.spring;

import accede.TransactionObservers;
import accede.XidContext;
import java.util.function.Consumer;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.transaction.ConfigurableTransactionManager;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.support.AbstractTransactionStatus;

/** Listens to the local transactions of each transaction manager, and to the global ones that they enclose. */
final class TransactionManagers implements BeanPostProcessor, DisposableBean, TransactionObservers.Observer {
    private final boolean defers;

    TransactionManagers(boolean defers) {
        this.defers = defers;
        if (defers) {
            TransactionObservers.add(this);
        }
    }

    @Override
    public Consumer<Throwable> beginning() {
        return DeferredSynchronization.cancellingOnFailure();
    }

    @Override
    public void destroy() {
        TransactionObservers.remove(this);
    }

    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        if (bean instanceof ConfigurableTransactionManager manager) {
            manager.addListener(new Listener());
        }
        return bean;
    }

    /** Not the bean itself, which Spring Boot would add to its own managers a second time. */
    private final class Listener implements TransactionExecutionListener {
        /**
         * Defers synchronizations, even if the transaction has used no connection. Those that the commit's own flush
         * registers come later, and the data source defers them.
         */
        @Override
        public void beforeCommit(TransactionExecution transaction) {
            if (defers) {
                DeferredSynchronization.replaceAll();
            }
        }

        /** After {@code setRollbackOnly}, the method returns as if it had committed, so its caller cannot tell. */
        @Override
        public void beforeRollback(TransactionExecution transaction) {
            if (XidContext.current().isPresent() && transaction.isNewTransaction() && !transaction.isReadOnly()
                    && transaction instanceof AbstractTransactionStatus status && status.isLocalRollbackOnly()) {
                XidContext.rollBackOnly("a local transaction was rolled back by setRollbackOnly");
            }
        }
    }
}
