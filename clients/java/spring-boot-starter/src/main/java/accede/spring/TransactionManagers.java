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
import org.springframework.util.ClassUtils;

/** Listens to the local transactions of each transaction manager, and to the global ones that they enclose. */
final class TransactionManagers implements BeanPostProcessor, DisposableBean, TransactionObservers.Observer {
    private static final boolean HAS_LISTENERS = ClassUtils.isPresent(
            "org.springframework.transaction.TransactionExecutionListener", TransactionManagers.class.getClassLoader());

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
        if (HAS_LISTENERS && bean instanceof ConfigurableTransactionManager manager) {
            new Listener().addTo(manager);
        }
        return bean;
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        return HAS_LISTENERS ? bean : new ListenerlessManagers(this).hook(bean);
    }

    /**
     * Defers synchronizations, even if the transaction has used no connection. Those that the commit's own flush
     * registers come later, and the data source defers them.
     */
    void beforeCommit() {
        if (defers) {
            DeferredSynchronization.replaceAll();
        }
    }

    /** After {@code setRollbackOnly}, the method returns as if it had committed, so its caller cannot tell. */
    void beforeRollback(TransactionExecution transaction, boolean isReadOnly) {
        if (XidContext.current().isPresent() && transaction.isNewTransaction() && !isReadOnly
                && transaction instanceof AbstractTransactionStatus status && status.isLocalRollbackOnly()) {
            XidContext.rollBackOnly("a local transaction was rolled back by setRollbackOnly");
        }
    }

    private final class Listener implements TransactionExecutionListener {
        /** In the outer class, this call would make the JVM load an interface that Spring 6.0 lacks. */
        void addTo(ConfigurableTransactionManager manager) {
            manager.addListener(this);
        }

        @Override
        public void beforeCommit(TransactionExecution transaction) {
            TransactionManagers.this.beforeCommit();
        }

        @Override
        public void beforeRollback(TransactionExecution transaction) {
            TransactionManagers.this.beforeRollback(transaction, transaction.isReadOnly());
        }
    }
}
