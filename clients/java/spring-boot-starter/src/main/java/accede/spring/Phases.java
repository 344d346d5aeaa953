package accede.spring;

import accede.Accede;
import accede.BackgroundJobs;
import accede.Work;
import accede.XidContext;
import java.time.Duration;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.ReadinessState;
import org.springframework.context.ApplicationListener;
import org.springframework.context.SmartLifecycle;

/** Knows whether the application is starting, and lets waiting hooks run before it closes its pools. */
final class Phases implements SmartLifecycle, ApplicationListener<AvailabilityChangeEvent<ReadinessState>> {
    private static final Duration STOP_WAIT = Duration.ofSeconds(2);

    /** It goes on to call the runners after the server has begun to take requests. Null once they are done. */
    private volatile Thread startingThread = Thread.currentThread();
    private volatile boolean hasCreatedBeans;
    private volatile boolean isRunning;

    /** Migrations and Hibernate may start in any thread, but only while no request or message can arrive. */
    boolean isStarting() {
        return !hasCreatedBeans || Thread.currentThread() == startingThread;
    }

    /** Runs code that captures the thread's context. The start has none, but counts as a job. */
    <T> T inCallersContext(Work<T, RuntimeException> capture) {
        return isStarting() ? XidContext.job(capture) : capture.run();
    }

    /** Spring Boot announces this after the listeners of {@code ApplicationReadyEvent}, which often seed data. */
    @Override
    public void onApplicationEvent(AvailabilityChangeEvent<ReadinessState> event) {
        if (event.getState() == ReadinessState.ACCEPTING_TRAFFIC && Thread.currentThread() == startingThread) {
            startingThread = null;
            if (!Tests.ownThisThread()) {
                BackgroundJobs.noteServing();
            }
        }
    }

    /** The first to start, and the last to stop. */
    @Override
    public int getPhase() {
        return Integer.MIN_VALUE;
    }

    @Override
    public void start() {
        if (hasCreatedBeans) {
            startingThread = null;
        }
        hasCreatedBeans = true;
        isRunning = true;
    }

    @Override
    public void stop() {
        Accede.awaitHooks(STOP_WAIT);
        // This thread goes on to destroy the beans, which may flush their buffers.
        startingThread = Thread.currentThread();
        isRunning = false;
    }

    @Override
    public boolean isRunning() {
        return isRunning;
    }
}
