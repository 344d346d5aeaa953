package accede.spring;

import accede.XidContext;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import org.springframework.core.Ordered;
import org.springframework.web.servlet.HandlerExceptionResolver;
import org.springframework.web.servlet.HandlerInterceptor;
import org.springframework.web.servlet.ModelAndView;

/**
 * Keeps an {@code @ExceptionHandler} from reporting a failed request as a success, such as 200 with an error code in
 * its body. It resolves nothing, so a handler's error status reaches the caller, who may allow it.
 */
final class HandledExceptions implements HandlerExceptionResolver, HandlerInterceptor, Ordered {
    private static final String FAILURE = HandledExceptions.class.getName();

    @Override
    public int getOrder() {
        return HIGHEST_PRECEDENCE;
    }

    @Override
    public ModelAndView resolveException(
            HttpServletRequest request, HttpServletResponse response, Object handler, Exception error) {
        // Without the message, which the application may not mean to show to its callers.
        request.setAttribute(FAILURE, error.getClass().getName());
        return null;
    }

    @Override
    public void afterCompletion(
            HttpServletRequest request, HttpServletResponse response, Object handler, Exception unresolved) {
        if (XidContext.current().isPresent() && request.getAttribute(FAILURE) != null && unresolved == null
                && response.getStatus() < HttpServletResponse.SC_BAD_REQUEST) {
            XidContext.rollBackOnly("the request failed with " + request.getAttribute(FAILURE));
        }
    }
}
