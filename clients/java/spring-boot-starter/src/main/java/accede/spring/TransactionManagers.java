package accede.spring;

import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.transaction.ConfigurableTransactionManager;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;

/**
 * Defers synchronizations when a local transaction is about to commit, even if it has used no connection. Those that
 * the commit's own flush registers come later, and the data source defers them.
 */
final class TransactionManagers implements BeanPostProcessor {
    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        if (bean instanceof ConfigurableTransactionManager manager) {
            manager.addListener(new TransactionExecutionListener() {
                @Override
                public void beforeCommit(TransactionExecution transaction) {
                    DeferredSynchronization.replaceAll();
                }
            });
        }
        return bean;
    }
}
