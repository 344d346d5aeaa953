package accede.spring;

import accede.Work;
import java.lang.reflect.Method;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.Advisor;
import org.springframework.aop.support.AopUtils;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.transaction.NoTransactionException;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The Spring transactions of an action's handlers. */
final class HandlerTransactions {
    private HandlerTransactions() {
    }

    /**
     * Runs a handler as a callback's thread would. {@code NOT_SUPPORTED} would suspend only one manager's transaction,
     * and leave the session of open-in-view, whose changes the handler's commit would flush as ordinary writes.
     */
    static <E extends Exception> Object apart(Work<Object, E> handler) throws E {
        boolean isSynchronized = TransactionSynchronizationManager.isSynchronizationActive();
        List<TransactionSynchronization> synchronizations =
                isSynchronized ? TransactionSynchronizationManager.getSynchronizations() : List.of();
        String name = TransactionSynchronizationManager.getCurrentTransactionName();
        Integer isolation = TransactionSynchronizationManager.getCurrentTransactionIsolationLevel();
        boolean isReadOnly = TransactionSynchronizationManager.isCurrentTransactionReadOnly();
        boolean isActive = TransactionSynchronizationManager.isActualTransactionActive();
        synchronizations.forEach(TransactionSynchronization::suspend);
        TransactionSynchronizationManager.clear();
        Map<Object, Object> resources = new HashMap<>(TransactionSynchronizationManager.getResourceMap());
        resources.keySet().forEach(TransactionSynchronizationManager::unbindResourceIfPossible);
        try {
            return handler.run();
        } finally {
            resources.forEach(TransactionSynchronizationManager::bindResource);
            TransactionSynchronizationManager.setCurrentTransactionName(name);
            TransactionSynchronizationManager.setCurrentTransactionIsolationLevel(isolation);
            TransactionSynchronizationManager.setCurrentTransactionReadOnly(isReadOnly);
            TransactionSynchronizationManager.setActualTransactionActive(isActive);
            if (isSynchronized) {
                TransactionSynchronizationManager.initSynchronization();
                synchronizations.forEach(each -> {
                    each.resume();
                    TransactionSynchronizationManager.registerSynchronization(each);
                });
            }
        }
    }

    /**
     * Returns advice for the inside of {@code @Transactional}, which commits after a checked exception. That would
     * commit the fence, and the retry of a failed confirm or cancel would then do nothing.
     */
    static Advisor rollingBack(Set<Method> handlers) {
        return new DefaultPointcutAdvisor((MethodInterceptor) invocation -> {
            try {
                return invocation.proceed();
            } catch (Exception failure) {
                Class<?> type = AopUtils.getTargetClass(invocation.getThis());
                if (handlers.contains(AopUtils.getMostSpecificMethod(invocation.getMethod(), type))) {
                    rollBackOnly();
                }
                throw failure;
            }
        });
    }

    private static void rollBackOnly() {
        try {
            // Otherwise the status is that of the caller's transaction, which is suspended.
            if (TransactionSynchronizationManager.isActualTransactionActive()) {
                TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
            }
        } catch (NoTransactionException notDeclarative) {
            // A TransactionTemplate rolls back after any exception by itself.
        }
    }
}
