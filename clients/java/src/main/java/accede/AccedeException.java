package accede;

/** A transaction failed for a reason other than an exception from its own code. */
public abstract sealed class AccedeException extends RuntimeException
        permits BeginException, RolledBackException, OutcomeUnknownException {
    private static final long serialVersionUID = 1;

    AccedeException(String message, Throwable cause) {
        super(message, cause);
    }
}
