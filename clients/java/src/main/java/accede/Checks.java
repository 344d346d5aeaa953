package accede;

import java.lang.System.Logger.Level;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/**
 * The switch for checks that could refuse a program that is right: the {@link Safety} level, or
 * {@code ACCEDE_CHECKS=all}. For integrations.
 */
public final class Checks {
    static final String VARIABLE = "ACCEDE_CHECKS";

    private static final System.Logger LOG = System.getLogger(Checks.class.getName());
    private static final Set<String> WARNED = ConcurrentHashMap.newKeySet();

    private Checks() {
    }

    /** Whether the switch is on. If {@code ACCEDE_CHECKS} has no value, it is on while an {@link AccedeTest} runs. */
    public static boolean areOn() {
        String value = System.getenv(VARIABLE);
        return Safety.isOn()
                || (value == null || value.isEmpty() ? TestOverride.current() != null : value.equals("all"));
    }

    /** Returns whether the switch is on. Otherwise it logs the complaint, once for each check. */
    public static boolean refuses(String check, String complaint) {
        boolean isOn = areOn();
        if (!isOn && WARNED.add(check)) {
            LOG.log(Level.WARNING, complaint + ". With ACCEDE_CHECKS=all, this is refused");
        }
        return isOn;
    }

    /** Returns the message for something that is refused only because the switch is on. */
    public static String explain(String complaint) {
        return Safety.isOn() ? complaint : complaint + " (ACCEDE_CHECKS=warn allows this)";
    }

    /** Throws an {@link IllegalStateException} if the switch {@link #refuses}. */
    public static void trip(String check, String complaint) {
        if (refuses(check, complaint)) {
            throw new IllegalStateException(explain(complaint));
        }
    }
}
