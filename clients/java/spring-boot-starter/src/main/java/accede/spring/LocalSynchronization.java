package accede.spring;

import org.springframework.transaction.support.TransactionSynchronization;

/**
 * A synchronization that follows its local transaction, and does not wait for the global one. Use it to release what
 * belongs to the thread, such as a lock or a bound resource.
 */
public interface LocalSynchronization extends TransactionSynchronization {
}
