package accede;

import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.stream.Stream;

/** Recognizes a transaction's result that stands for work which has failed or is yet to be done. For integrations. */
public final class ReturnedWork {
    /** Results that a framework runs later. By name, because a service may lack their jars. */
    private static final Set<String> FOR_LATER = Set.of("java.util.concurrent.Callable",
            "org.reactivestreams.Publisher", "org.springframework.web.context.request.async.WebAsyncTask");
    private static final Set<String> PUBLISHERS = Set.of("org.reactivestreams.Publisher",
            "java.util.concurrent.Flow$Publisher", "io.smallrye.mutiny.Uni",
            "io.reactivex.rxjava3.core.ObservableSource", "io.reactivex.rxjava3.core.SingleSource",
            "io.reactivex.rxjava3.core.MaybeSource", "io.reactivex.rxjava3.core.CompletableSource");
    /** A publisher that only holds its outcome, as those of {@code Mono.just} and {@code Mono.error} do. */
    private static final String SCALAR = "reactor.core.Fuseable$ScalarCallable";
    /** Publishers for which a subscription starts no work. */
    private static final Set<String> WITHOUT_WORK = Set.of(SCALAR,
            "java.util.concurrent.SubmissionPublisher", "java.net.http.HttpRequest$BodyPublisher");

    private ReturnedWork() {
    }

    /** Whether a value of this type is work that has not been started. */
    public static boolean isForLater(Class<?> type) {
        return isAnyOf(FOR_LATER, type);
    }

    private static boolean isAnyOf(Set<String> names, Class<?> type) {
        return supertypes(type).map(Class::getName).anyMatch(names::contains);
    }

    /** Returns the type itself, its superclasses and all their interfaces. */
    static Stream<Class<?>> supertypes(Class<?> type) {
        Stream<Class<?>> parents = Stream.concat(Stream.ofNullable(type.getSuperclass()),
                Stream.of(type.getInterfaces()));
        return Stream.concat(Stream.of(type), parents.flatMap(ReturnedWork::supertypes));
    }

    /** Returns why the named transaction should not commit, if its result is work that is yet to be done. */
    public static Optional<String> unfinished(String name, Object result) {
        if (result instanceof Future<?> future && !readable(future).isDone()) {
            return Optional.of(name + " returned a future that was not done; wait for it inside the transaction");
        }
        return result == null || !isForLater(result.getClass()) ? Optional.empty()
                : Optional.of(name + " returned work that would run after its transaction; do it inside");
    }

    /** Returns the work with a check of its result. */
    static <T, E extends Exception> Work<T, E> checking(String name, Work<T, E> work) {
        return () -> {
            Scope scope = XidContext.scope();
            long earlierWrites = scope.countWrites();
            T result = work.run();
            Object value = result;
            // A publisher runs in the threads of its subscriber, where nothing could refuse its writes.
            if (result != null && isAnyOf(PUBLISHERS, result.getClass()) && !isAnyOf(WITHOUT_WORK, result.getClass())) {
                XidContext.rollBackOnly(name + " returned work that would run after its transaction; wait for the"
                        + " publisher inside, as with block()");
            }
            if (result instanceof Callable<?> scalar && isAnyOf(Set.of(SCALAR), result.getClass())) {
                try {
                    scalar.call();
                } catch (Exception | Error failure) {
                    XidContext.rollBackOnly(name + " returned a publisher that had failed: " + failure);
                }
            }
            if (XidContext.scope().rollBackReason() == null) {
                // In this order, so that a future which fails in between is seen by one of them.
                unfinished(name, result).ifPresent(XidContext::rollBackOnly);
                if (result instanceof Future<?> future && hasFailed(readable(future))) {
                    XidContext.rollBackOnly(name + " returned a future that had failed; wait for it to get its error");
                } else if (result instanceof Future<?> future && readable(future).state() == Future.State.SUCCESS) {
                    value = readable(future).resultNow();
                }
            }
            if (scope.countWrites() > earlierWrites && !scope.mayBeRepeated()) {
                Optional.ofNullable(ErrorResponses.describe(value)).or(() -> Optional.ofNullable(scope.errorResponse()))
                        .ifPresent(error -> scope.rollBackOnly(name + " wrote, and then responded with " + error
                                + " without throwing; throw to roll back, refuse before the first write, or respond"
                                + " after the transaction to keep its writes"));
            }
            return result;
        };
    }

    /** A minimal completion stage refuses the methods of {@link Future}. */
    private static Future<?> readable(Future<?> future) {
        return future instanceof CompletableFuture<?> stage ? stage.toCompletableFuture() : future;
    }

    private static boolean hasFailed(Future<?> future) {
        try {
            if (future.isDone()) {
                future.get();
            }
            return false;
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            return true;
        } catch (ExecutionException | CancellationException failed) {
            return true;
        }
    }
}
