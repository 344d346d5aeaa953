package accede;

/** A message cannot be published or recorded safely on this connection. Nothing was written. */
public final class MessageException extends IllegalStateException {
    private static final long serialVersionUID = 1;

    MessageException(String message) {
        super(message);
    }
}
