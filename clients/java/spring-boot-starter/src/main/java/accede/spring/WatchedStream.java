package accede.spring;

import accede.StrictCall;
import accede.Work;
import java.io.FilterInputStream;
import java.io.IOException;
import java.io.InputStream;

/** A response's body, which tells its call when it ends or breaks off. */
final class WatchedStream extends FilterInputStream {
    private final StrictCall call;
    private final String contentType;

    WatchedStream(Work<InputStream, IOException> body, String contentType, StrictCall call) throws IOException {
        super(watching(body, call));
        this.call = call;
        this.contentType = contentType;
    }

    private static <T> T watching(Work<T, IOException> read, StrictCall call) throws IOException {
        try {
            return read.run();
        } catch (IOException | RuntimeException error) {
            // With Reactor Netty, the error is unchecked.
            call.failed(error);
            throw error;
        }
    }

    /** Looks for the end of a body that the caller has ignored, or whose parser has stopped at the last brace. */
    static void skipRest(Work<InputStream, IOException> body, String contentType, StrictCall call) {
        if (!call.awaitsBody() || String.valueOf(contentType).matches("(?i).*(event-stream|ndjson).*")) {
            return;
        }
        try {
            if (body.run().readNBytes(StrictCall.MAX_HELD_BYTES + 1).length <= StrictCall.MAX_HELD_BYTES) {
                call.bodyEnded();
            }
        } catch (IOException | RuntimeException broken) {
            // The body then counts as unread.
        }
    }

    @Override
    public int read() throws IOException {
        return notingEnd(watching(in::read, call));
    }

    @Override
    public int read(byte[] buffer, int start, int length) throws IOException {
        return notingEnd(watching(() -> in.read(buffer, start, length), call));
    }

    private int notingEnd(int result) {
        if (result < 0) {
            call.bodyEnded();
        }
        return result;
    }

    @Override
    public void close() throws IOException {
        skipRest(() -> in, contentType, call);
        super.close();
    }
}
