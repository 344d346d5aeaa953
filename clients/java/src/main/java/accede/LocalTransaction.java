package accede;

/** When and where the current local transaction of a {@link Checkout} began. Any thread may ask. */
final class LocalTransaction {
    /** The state after the last call. A closed connection's own state may already be that of its next user. */
    private volatile boolean isOpen;
    /** On the clock of {@link System#nanoTime}. */
    private volatile long beganAt;
    /** When auto-commit was turned or found off, until the next commit or rollback. Drivers send BEGIN only later. */
    private volatile Long announcedAt;
    private volatile Origin origin = Origin.UNKNOWN;
    /** The thread of the latest statement. */
    private volatile Thread user;
    private final Checkout checkout;

    LocalTransaction(Checkout checkout) {
        this.checkout = checkout;
    }

    void noteUse() {
        EnclosingWrites.noteUse(checkout);
        user = Thread.currentThread();
    }

    /** Called while auto-commit is off. */
    void announce() {
        if (announcedAt == null) {
            announcedAt = System.nanoTime();
            noteUse();
            noteOrigin();
        }
    }

    void withdrawAnnouncement() {
        announcedAt = null;
    }

    void beforeCall() {
        if (!isOpen) {
            beganAt = System.nanoTime();
        }
    }

    void setOpen(boolean isOpenNow) {
        boolean begins = isOpenNow && !hasBegun();
        isOpen = isOpenNow;
        if (begins) {
            noteOrigin();
        }
    }

    private void noteOrigin() {
        origin = Origin.here();
        if (origin.work() != null && !origin.isIndependent()) {
            origin.work().add(checkout);
        }
    }

    Origin origin() {
        return origin;
    }

    boolean isInThread() {
        return user == Thread.currentThread();
    }

    boolean isOpen() {
        return isOpen;
    }

    /** Whether it has run a statement before this value of {@link System#nanoTime}. */
    boolean wasOpenAt(long moment) {
        return isOpen && beganAt - moment < 0;
    }

    /** Whether it is open, even if it has run no statement yet. */
    boolean hasBegun() {
        return isOpen || announcedAt != null;
    }

    boolean hadBegunAt(long moment) {
        Long announced = announcedAt;
        return wasOpenAt(moment) || announced != null && announced - moment < 0;
    }
}
