package accede;

import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/**
 * Threads for work that a caller waits for. The common pool cannot do it: it has only one thread on two cores, which
 * any task of the application may block, and that task may be the caller itself.
 */
final class OwnThreads {
    private static final ExecutorService PLATFORM =
            Executors.newCachedThreadPool(task -> OutcomePoller.daemon(task, "accede-call"));
    private static final ExecutorService VIRTUAL = Executors.newThreadPerTaskExecutor(
            Thread.ofVirtual().name("accede-call").inheritInheritableThreadLocals(false).factory());

    private OwnThreads() {
    }

    /** Virtual callers may be too many for a platform thread each. Others must not wait for a free carrier. */
    static ExecutorService likeCurrent() {
        return Thread.currentThread().isVirtual() ? VIRTUAL : PLATFORM;
    }

    /**
     * Replaces {@link HttpClient#sendAsync}, whose future the common pool completes. Canceling the future, or letting
     * it time out, ends the request.
     */
    static CompletableFuture<HttpResponse<String>> send(HttpClient http, HttpRequest request) {
        var response = new CompletableFuture<HttpResponse<String>>();
        Future<?> sender = likeCurrent().submit(() -> {
            try {
                response.complete(http.send(request, HttpResponse.BodyHandlers.ofString()));
            } catch (Throwable failure) {
                response.completeExceptionally(failure);
            }
        });
        response.whenComplete((_, failure) -> {
            if (failure != null) {
                sender.cancel(true);
            }
        });
        return response;
    }
}
