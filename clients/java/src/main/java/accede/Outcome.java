package accede;

import java.util.Locale;

/** What the coordinator has decided about a transaction. */
public enum Outcome {
    /** It is not decided yet. */
    ACTIVE,
    /** Its writes are permanent. */
    COMMITTED,
    /** Its writes are or will be undone. */
    ROLLED_BACK;

    /** Returns "active", "committed" or "rolled back". */
    @Override
    public String toString() {
        return name().toLowerCase(Locale.ROOT).replace('_', ' ');
    }
}
