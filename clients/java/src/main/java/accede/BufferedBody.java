package accede;

import jakarta.servlet.ServletOutputStream;
import jakarta.servlet.WriteListener;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.PrintWriter;
import java.io.Writer;

/**
 * The body of a {@link BufferedResponse}. Text is buffered as text, so that the container still chooses its encoding.
 * Closing the stream or the writer ends nothing, because the container ends the body once the request is done.
 */
final class BufferedBody {
    private final BufferedResponse response;
    private final ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    private final StringBuffer text = new StringBuffer();
    private Stream stream;
    private Text writer;

    BufferedBody(BufferedResponse response) {
        this.response = response;
    }

    int size() {
        return bytes.size() + text.length();
    }

    void clear() {
        bytes.reset();
        text.setLength(0);
    }

    /** Returns what is buffered. A response has either bytes or text. */
    byte[] toBytes() throws IOException {
        return text.isEmpty() ? bytes.toByteArray() : text.toString().getBytes(response.getCharacterEncoding());
    }

    void send() throws IOException {
        if (bytes.size() > 0) {
            bytes.writeTo(stream.target);
        }
        if (text.length() > 0) {
            writer.target.write(text.toString());
        }
        clear();
    }

    ServletOutputStream stream(ServletOutputStream target) {
        if (stream == null || stream.target != target) {
            stream = new Stream(target);
        }
        return stream;
    }

    PrintWriter writer(PrintWriter target) {
        if (writer == null || writer.target != target) {
            writer = new Text(target);
        }
        return writer.printer;
    }

    private final class Stream extends ServletOutputStream {
        private final ServletOutputStream target;

        Stream(ServletOutputStream target) {
            this.target = target;
        }

        @Override
        public void write(int value) throws IOException {
            response.output(1, () -> bytes.write(value), () -> target.write(value));
        }

        @Override
        public void write(byte[] data, int start, int length) throws IOException {
            response.output(length, () -> bytes.write(data, start, length), () -> target.write(data, start, length));
        }

        @Override
        public void flush() throws IOException {
            response.output(0, () -> { }, target::flush);
        }

        @Override
        public boolean isReady() {
            return target.isReady();
        }

        /** Non-blocking output is a stream: a buffered body could not be sent without blocking. */
        @Override
        public void setWriteListener(WriteListener listener) {
            try {
                response.stream();
            } catch (IOException error) {
                throw new IllegalStateException(error.getMessage(), error);
            }
            target.setWriteListener(listener);
        }
    }

    private final class Text extends Writer {
        private final PrintWriter target;
        private final PrintWriter printer = new PrintWriter(this) {
            @Override
            public boolean checkError() {
                // Asking the container's writer flushes it, which would commit a response that is still buffered.
                return super.checkError() || response.isStreaming() && target.checkError();
            }
        };

        Text(PrintWriter target) {
            this.target = target;
        }

        @Override
        public void write(char[] data, int start, int length) throws IOException {
            response.output(length, () -> text.append(data, start, length), () -> target.write(data, start, length));
        }

        @Override
        public void flush() throws IOException {
            response.output(0, () -> { }, target::flush);
        }

        @Override
        public void close() {
            // See the class's comment.
        }
    }
}
