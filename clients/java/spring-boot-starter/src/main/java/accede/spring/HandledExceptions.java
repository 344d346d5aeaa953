package accede.spring;

import accede.XidFilter;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import org.springframework.core.Ordered;
import org.springframework.web.servlet.HandlerExceptionResolver;
import org.springframework.web.servlet.ModelAndView;

/**
 * Keeps an {@code @ExceptionHandler} from reporting a failed request as a success, such as 200 with an error code in
 * its body. It resolves nothing, and only tells the filter.
 */
final class HandledExceptions implements HandlerExceptionResolver, Ordered {
    @Override
    public int getOrder() {
        return HIGHEST_PRECEDENCE;
    }

    @Override
    public ModelAndView resolveException(
            HttpServletRequest request, HttpServletResponse response, Object handler, Exception error) {
        XidFilter.noteException(request, error);
        return null;
    }
}
