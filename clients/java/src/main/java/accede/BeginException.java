package accede;

/** No transaction was begun, and its code did not run. */
public final class BeginException extends AccedeException {
    private static final long serialVersionUID = 1;

    BeginException(String name, Exception cause) {
        super("cannot begin transaction \"" + name + "\": " + cause.getMessage(), cause);
    }
}
