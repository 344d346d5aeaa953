package scenarios;

import accede.Action;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import org.springframework.scheduling.annotation.Async;
import org.springframework.stereotype.Component;

/** Runs the steps that their request does not await. */
@Component
class Background {
    @Async
    Future<?> start(Action<Exception> work) throws Exception {
        work.run();
        return CompletableFuture.completedFuture(null);
    }
}
