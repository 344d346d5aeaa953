package accede;

/** The safety level that {@code ACCEDE_SAFETY} names. For integrations. */
public final class Safety {
    static final String VARIABLE = "ACCEDE_SAFETY";
    /** On the clock of {@link System#nanoTime}. The library's first constructor loads this class. */
    static final long LOADED_AT = System.nanoTime();

    private static final String LEVEL = System.getenv().getOrDefault(VARIABLE, "");

    private Safety() {
    }

    /**
     * Whether this process runs at level 1.
     *
     * @throws IllegalStateException if the variable names an unknown level
     */
    public static boolean isOn() {
        requireKnownLevel();
        return LEVEL.equals("1");
    }

    static void requireKnownLevel() {
        if (!LEVEL.isEmpty() && !LEVEL.equals("0") && !LEVEL.equals("1")) {
            throw new IllegalStateException("\"" + LEVEL + "\" is not a level that this version knows; set "
                    + VARIABLE + " to 1, or upgrade Accede");
        }
    }
}
