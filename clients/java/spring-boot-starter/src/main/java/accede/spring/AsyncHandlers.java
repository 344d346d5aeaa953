package accede.spring;

import accede.XidContext;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.util.Collections;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.concurrent.Callable;
import org.springframework.web.context.request.NativeWebRequest;
import org.springframework.web.context.request.async.CallableProcessingInterceptor;
import org.springframework.web.context.request.async.WebAsyncUtils;
import org.springframework.web.servlet.HandlerInterceptor;

/** Carries a request's scope into the {@code Callable} or {@code StreamingResponseBody} that its handler returns. */
final class AsyncHandlers implements HandlerInterceptor, CallableProcessingInterceptor {
    /**
     * The context to install next: first the request's, then the thread's own again. It is no attribute of the request,
     * because the container may recycle a request that has timed out while its task is running.
     */
    private final Map<NativeWebRequest, XidContext.Snapshot> next = Collections.synchronizedMap(new WeakHashMap<>());

    @Override
    public boolean preHandle(HttpServletRequest request, HttpServletResponse response, Object handler) {
        WebAsyncUtils.getAsyncManager(request).registerCallableInterceptor(AsyncHandlers.class, this);
        return true;
    }

    @Override
    public <T> void beforeConcurrentHandling(NativeWebRequest request, Callable<T> task) {
        next.put(request, XidContext.capture());
    }

    @Override
    public <T> void preProcess(NativeWebRequest request, Callable<T> task) {
        next.computeIfPresent(request, (key, context) -> context.install());
    }

    @Override
    public <T> void postProcess(NativeWebRequest request, Callable<T> task, Object result) {
        XidContext.Snapshot own = next.remove(request);
        if (own != null) {
            own.install();
        }
    }
}
