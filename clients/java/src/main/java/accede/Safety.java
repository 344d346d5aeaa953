package accede;

/** The safety level that {@code ACCEDE_SAFETY} names. For integrations. */
public final class Safety {
    static final String VARIABLE = "ACCEDE_SAFETY";
    /** On the clock of {@link System#nanoTime}. The library's first constructor loads this class. */
    static final long LOADED_AT = System.nanoTime();

    private static final String LEVEL = System.getenv().getOrDefault(VARIABLE, "");

    private static volatile boolean isRaised;

    private Safety() {
    }

    /**
     * Whether this process runs at level 1.
     *
     * @throws IllegalStateException if the variable names an unknown level
     */
    public static boolean isOn() {
        requireKnownLevel();
        return isRaised || LEVEL.equals("1");
    }

    /**
     * Raises the level of this process to the value of a framework's setting. Call it before creating any client.
     *
     * @throws IllegalStateException if the level is unknown
     */
    public static void raise(String setting, String level) {
        requireKnown(setting, level);
        isRaised |= level.equals("1");
    }

    static void requireKnownLevel() {
        requireKnown(VARIABLE, LEVEL);
    }

    private static void requireKnown(String setting, String level) {
        if (!level.isEmpty() && !level.equals("0") && !level.equals("1")) {
            throw new IllegalStateException("\"" + level + "\" is not a level that this version knows; set "
                    + setting + " to 1, or upgrade Accede");
        }
    }
}
