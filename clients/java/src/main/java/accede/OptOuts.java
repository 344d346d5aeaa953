package accede;

import java.util.Set;
import java.util.concurrent.ConcurrentSkipListSet;

/** The options in use that are less safe than their defaults, for {@code accede status --safety}. For integrations. */
public final class OptOuts {
    private static final Set<String> USED = new ConcurrentSkipListSet<>();

    private OptOuts() {
    }

    /** Takes the option as the application writes it. */
    public static void note(String option) {
        USED.add(option);
    }

    static String list() {
        return String.join(",", USED);
    }
}
