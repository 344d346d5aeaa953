package accede;

import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.function.Predicate;

/**
 * Lets a framework's integration give a context to the jobs and tasks that the framework runs.
 *
 * <p>A job is recognized by the framework's classes on the stack. A proxy around the job's method could not tell the
 * framework's call from that of a thread which has lost its transaction, and could not reach a private method.
 */
public final class BackgroundJobs {
    /** The methods of a servlet container's listeners, and those with which JUnit Jupiter runs a test's fixtures. */
    private static final Set<String> JOB_METHODS = Set.of("requestInitialized", "requestDestroyed", "sessionDestroyed",
            "contextInitialized", "contextDestroyed", "invokeBeforeAllMethods", "invokeBeforeEachMethods",
            "invokeAfterEachMethods", "invokeAfterAllMethods");

    private static volatile Predicate<String> runsJobs = className -> false;

    private BackgroundJobs() {
    }

    /** From now on, code runs as in {@link XidContext#job(Work)} if such a class has called it. */
    public static void recognize(Predicate<String> className) {
        runsJobs = className;
    }

    /** Says that the application has started. A write that is in no job, and will be refused later, now warns. */
    public static void noteServing() {
        Contextless.noteServing();
    }

    /**
     * Like {@link XidContext#carry(Callable)}, for a task that the application may not wait for. At its end, the
     * transaction or request waits a few seconds for a connection or a call that the task is using. The task gets no
     * context if it comes from an executor with a queue of its own, for which it may run other callers' tasks.
     */
    public static <T> Callable<T> carry(Callable<T> task) {
        if (TaskQueues.isSubmitting()) {
            return () -> XidContext.suspend(task::call);
        }
        DetachedTasks detached = XidContext.ownScope().detached;
        return XidContext.carry(() -> detached.run(task::call));
    }

    /** The same for a task without a result. */
    public static Runnable carry(Runnable task) {
        if (TaskQueues.isSubmitting()) {
            return TaskQueues.withoutContext(task);
        }
        DetachedTasks detached = XidContext.ownScope().detached;
        Action<RuntimeException> action = task::run;
        return XidContext.carry((Runnable) () -> detached.run(action.asWork()));
    }

    /** Whether the current thread is running a job. */
    static boolean isRunning() {
        return StackWalker.getInstance().walk(frames -> frames.takeWhile(frame -> !leavesJob(frame))
                .anyMatch(frame -> runsJobs.test(frame.getClassName()) || JOB_METHODS.contains(frame.getMethodName())));
    }

    /**
     * Whether the code that this frame calls is no part of the job. {@link XidContext#suspend(Work)} takes the context
     * away on purpose. The stage of a future that the job completes may be that of any transaction, and so may a task
     * that borrows its thread.
     */
    private static boolean leavesJob(StackWalker.StackFrame frame) {
        String type = frame.getClassName();
        return type.equals(XidContext.class.getName()) && frame.getMethodName().equals("in")
                || type.equals(CompletableFuture.class.getName()) && frame.getMethodName().equals("postComplete")
                || TaskLocal.lendsThread(frame);
    }
}
