package accede;

import java.net.http.HttpResponse.BodyHandler;
import java.net.http.HttpResponse.BodySubscriber;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Flow;

/** Fails a call whose body breaks off, even if the caller reads it as a stream after the call has returned. */
record WatchedBody<T>(BodySubscriber<T> body, StrictCall call) implements BodySubscriber<T> {
    static <T> BodyHandler<T> of(BodyHandler<T> handler, StrictCall call) {
        return response -> new WatchedBody<>(handler.apply(response), call);
    }

    @Override
    public CompletionStage<T> getBody() {
        return body.getBody();
    }

    @Override
    public void onSubscribe(Flow.Subscription subscription) {
        body.onSubscribe(subscription);
    }

    @Override
    public void onNext(List<ByteBuffer> buffers) {
        body.onNext(buffers);
    }

    @Override
    public void onError(Throwable error) {
        call.failed(error);
        body.onError(error);
    }

    @Override
    public void onComplete() {
        call.bodyEnded();
        body.onComplete();
    }
}
