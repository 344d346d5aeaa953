package accede;

/** A request is not provably from the coordinator, or is not a message. Respond with 401. */
public final class VerificationException extends RuntimeException {
    private static final long serialVersionUID = 1;

    VerificationException(String reason) {
        super("the request was refused: " + reason);
    }
}
