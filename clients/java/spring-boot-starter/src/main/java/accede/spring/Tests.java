package accede.spring;

import java.util.List;
import org.springframework.test.context.transaction.TestTransaction;
import org.springframework.util.ClassUtils;

/** Recognizes an application that a test starts. Existing tests have neither a proxy nor a coordinator. */
final class Tests {
    private static final List<String> FRAMEWORKS = List.of("org.junit.", "org.testng.", "org.springframework.test.");
    private static final boolean MAY_MANAGE_TRANSACTIONS =
            isPresent("org.springframework.test.context.transaction.TestTransaction")
                    && isPresent("org.springframework.transaction.TransactionStatus");

    private Tests() {
    }

    private static boolean isPresent(String className) {
        return ClassUtils.isPresent(className, Tests.class.getClassLoader());
    }

    /** Whether this thread runs a {@code @Transactional} test. */
    static boolean isInManagedTransaction() {
        return MAY_MANAGE_TRANSACTIONS && TestTransaction.isActive();
    }

    static boolean ownThisThread() {
        return StackWalker.getInstance().walk(frames -> frames.map(StackWalker.StackFrame::getClassName)
                .anyMatch(name -> FRAMEWORKS.stream().anyMatch(name::startsWith)));
    }
}
