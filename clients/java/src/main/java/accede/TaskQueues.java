package accede;

import java.lang.reflect.Field;
import java.util.Objects;
import java.util.concurrent.Executor;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/**
 * Recognizes an executor that keeps its own queue in front of a pool, such as Guava's sequential one. What it submits
 * to the pool may run any caller's tasks, so that must not get the context of the thread that happens to submit it.
 */
final class TaskQueues {
    private static final Pattern QUEUE =
            Pattern.compile("(Queue|Deque|LinkedList)<[^,]*(Runnable|Callable|FutureTask)");
    private static final ClassValue<Boolean> HAS_QUEUE = new ClassValue<>() {
        @Override
        protected Boolean computeValue(Class<?> submitter) {
            // The proxy of a bean with a queue sees each caller's own task, before that enters the queue.
            if (submitter.getName().contains("$$SpringCGLIB$$")) {
                return false;
            }
            try {
                // The JDK's pools queue tasks too, but only for their own threads.
                return Stream.<Class<?>>iterate(submitter, Objects::nonNull, Class::getSuperclass)
                        .filter(type -> !type.getName().startsWith("java."))
                        .flatMap(type -> Stream.of(type.getDeclaredFields())).map(Field::getGenericType)
                        .anyMatch(type -> QUEUE.matcher(type.getTypeName()).find());
            } catch (LinkageError | TypeNotPresentException missingOptionalJar) {
                return false;
            }
        }
    };
    private static final StackWalker STACK = StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE);

    private TaskQueues() {
    }

    /** Whether the task that this thread is submitting comes from such a queue, even through other executors. */
    static boolean isSubmitting() {
        return STACK.walk(frames -> frames.<Class<?>>map(StackWalker.StackFrame::getDeclaringClass)
                .filter(type -> HAS_QUEUE.get(type) || !passesTasksOn(type)).findFirst()
                .map(HAS_QUEUE::get).orElse(false));
    }

    /** Returns a task that has no context, even if a further pool carries one to it. */
    static Runnable withoutContext(Runnable task) {
        return () -> XidContext.suspend(task::run);
    }

    private static boolean passesTasksOn(Class<?> type) {
        return Executor.class.isAssignableFrom(type) || type.getName().startsWith("accede.")
                || type.getName().startsWith("org.springframework.aop.");
    }
}
