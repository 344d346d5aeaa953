package accede;

import java.util.Iterator;
import java.util.Spliterator;
import java.util.Spliterators;
import java.util.concurrent.Callable;
import java.util.function.Supplier;
import java.util.stream.BaseStream;
import java.util.stream.DoubleStream;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;

/**
 * A transaction's result that may run code when it is used. It may only read, so it passes, but it cannot write after
 * the commit. Its writes cannot be told from the scope's other late work, which therefore cannot write either.
 */
final class LazyResult {
    private LazyResult() {
    }

    /** Returns what the caller of the scope's transaction gets. Call it before the commit. */
    @SuppressWarnings("unchecked") // The JDK's classes of streams are private, so T cannot be one of them.
    static <T> T confine(Scope scope, T result) {
        boolean isStream = result instanceof BaseStream
                && result.getClass().getPackageName().equals("java.util.stream");
        if (isStream || result instanceof Callable || result instanceof Runnable || result instanceof Supplier) {
            scope.late.forbidWrites();
        }
        return isStream ? (T) confineStream(scope, (BaseStream<?, ?>) result) : result;
    }

    /** A stream's stages would otherwise run in the scope of its consumer, which may be an ordinary request. */
    private static BaseStream<?, ?> confineStream(Scope scope, BaseStream<?, ?> source) {
        Supplier<Spliterator<Object>> items = () -> Spliterators.spliteratorUnknownSize(
                stepping(scope, XidContext.in(scope, source::iterator)), Spliterator.ORDERED);
        Stream<Object> confined = StreamSupport.stream(items, Spliterator.ORDERED, source.isParallel())
                .onClose(source::close);
        if (source instanceof IntStream) {
            return confined.mapToInt(Integer.class::cast);
        } else if (source instanceof LongStream) {
            return confined.mapToLong(Long.class::cast);
        }
        return source instanceof DoubleStream ? confined.mapToDouble(Double.class::cast) : confined;
    }

    private static Iterator<Object> stepping(Scope scope, Iterator<?> items) {
        return new Iterator<>() {
            @Override
            public boolean hasNext() {
                return XidContext.in(scope, items::hasNext);
            }

            @Override
            public Object next() {
                return XidContext.in(scope, items::next);
            }
        };
    }
}
