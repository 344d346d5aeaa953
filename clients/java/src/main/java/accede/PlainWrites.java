package accede;

import java.util.regex.Pattern;

/** Decides whether the statements of one {@link Checkout} may write without an XID. */
final class PlainWrites {
    private static final Pattern WRITE = SqlText.beginning("insert|update|delete|merge|replace|truncate");

    private final ProxySession proxy;
    /** Null outside a container. */
    private final XidDataSource.Container container;
    private volatile boolean areAllowed;

    PlainWrites(ProxySession proxy, XidDataSource.Container container) {
        this.proxy = proxy;
        this.container = container;
    }

    /** Until the local transaction ends, its statements without an XID run as in {@link XidContext#local}. */
    void allow() {
        areAllowed = true;
    }

    void endTransaction() {
        areAllowed = false;
    }

    /** Returns the value of {@code accede.xid} for a scope without an XID. */
    String valueFor(Scope current) {
        boolean isImplied = current == Scope.NONE ? needsNoMark() || isInJob() : current.isLocal();
        // Without the proxy, the capture would refuse local writes, which the application has not asked for.
        boolean isLocal = isImplied && proxy.isProxied() || current.isExplicitlyLocal() || areAllowed;
        return isLocal ? ProxySession.LOCAL : ProxySession.NO_XID;
    }

    void warnIfRefusedLater(Scope current, String sql) {
        if (current == Scope.NONE && Contextless.awaitsWarning() && proxy.isProxied() && needsNoMark()
                && !areAllowed && proxy.read(sql).has(WRITE) && !isInJob()) {
            Contextless.warn();
        }
    }

    private boolean needsNoMark() {
        return Contextless.isOrdinary() && !proxy.hasOwnDefault();
    }

    private boolean isInJob() {
        return container != null && container.isStarting() || BackgroundJobs.isRunning();
    }
}
