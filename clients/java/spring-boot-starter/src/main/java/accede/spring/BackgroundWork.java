package accede.spring;

import accede.XidContext;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.Advisor;
import org.springframework.aop.support.DefaultPointcutAdvisor;

/** Decides which code outside requests makes ordinary writes. */
final class BackgroundWork {
    private BackgroundWork() {
    }

    /**
     * Whether a class starts the application, prepares a test, or calls scheduled methods or message listeners.
     * Spring's containers for JMS, Kafka, RabbitMQ and Redis share only their name.
     */
    static boolean runsJobs(String className) {
        return className.equals("org.springframework.boot.SpringApplication")
                || className.equals("org.springframework.test.context.TestContextManager")
                || className.equals("org.springframework.scheduling.support.ScheduledMethodRunnable")
                || className.startsWith("org.springframework.scheduling.config.Task$")
                || className.equals("org.springframework.data.redis.stream.StreamPollTask")
                || className.startsWith("org.quartz.")
                || className.contains("ListenerContainer");
    }

    /** Applies {@link Local}. */
    static Advisor advisor() {
        MethodInterceptor inLocal = call -> XidContext.local(() -> Proxies.proceed(call));
        var advisor = new DefaultPointcutAdvisor(Proxies.annotatedWith(Local.class), inLocal);
        advisor.setOrder(GlobalTransactionAdvisor.ORDER - 1);
        return advisor;
    }
}
