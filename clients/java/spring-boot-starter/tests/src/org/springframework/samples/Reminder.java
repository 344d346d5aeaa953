package org.springframework.samples;

import java.util.List;
import org.springframework.transaction.support.TransactionSynchronization;

/** An application's synchronization under Spring's name, where spring-petclinic has its code. */
public record Reminder(List<String> heard) implements TransactionSynchronization {
    @Override
    public void afterCommit() {
        heard.add("reminder");
    }
}
