package accede;

import java.lang.System.Logger.Level;
import java.lang.reflect.Method;
import java.sql.SQLException;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.WeakHashMap;
import java.util.stream.Stream;
import javax.sql.DataSource;

/** Finds the pool behind a data source, and the one {@link PoolGate} that all its wrappers share. */
final class Pools {
    private static final boolean HAS_GATES = isOn(System.getenv("ACCEDE_POOL_GATE"));
    private static final String HIKARI = "HikariCP";
    private static final int HIKARI_DEFAULT_SIZE = 10;
    /** By name, because a service has few of them. */
    private static final List<Kind> KINDS = Stream.of(
            kind(HIKARI, "com.zaxxer.hikari.HikariDataSource", "getMaximumPoolSize"),
            kind("Tomcat JDBC", "org.apache.tomcat.jdbc.pool.DataSource", "getMaxActive"),
            kind("DBCP2", "org.apache.commons.dbcp2.BasicDataSource", "getMaxTotal"),
            kind("Druid", "com.alibaba.druid.pool.DruidDataSource", "getMaxActive")).flatMap(Optional::stream).toList();
    private static final Map<Object, PoolGate> GATES = Collections.synchronizedMap(new WeakHashMap<>());

    private record Kind(String name, Class<?> type, Method maximum) {
    }

    private record Pool(PoolGate gate, int size) {
    }

    private Pools() {
    }

    static boolean isOn(String setting) {
        if (setting != null && !setting.matches("on|off|")) {
            System.getLogger(PoolGate.class.getName()).log(Level.WARNING,
                    "ACCEDE_POOL_GATE is \"{0}\", so the pool gate stays on; use on or off", setting);
        }
        return !"off".equals(setting);
    }

    private static Optional<Kind> kind(String name, String className, String getter) {
        try {
            Class<?> type = Class.forName(className, false, Pools.class.getClassLoader());
            return Optional.of(new Kind(name, type, type.getMethod(getter)));
        } catch (ReflectiveOperationException | LinkageError absent) {
            return Optional.empty();
        }
    }

    /** Waits until the current thread may take a connection, and returns what to run once that is back. */
    static Runnable enter(DataSource source) throws SQLException {
        Scope scope = XidContext.scope();
        Pool pool = !HAS_GATES || scope.xid == null || scope.isFinished() ? null : find(source);
        return pool == null || pool.size() < PoolGate.MIN_SIZE ? () -> { } : pool.gate().enter(scope, pool.size());
    }

    /** Returns null for an unknown pool. Nothing is cached, because a pool may be resized, or chosen by a router. */
    private static Pool find(DataSource source) {
        try {
            for (Kind kind : KINDS) {
                boolean isPool = kind.type().isInstance(source);
                // An inner XidDataSource passes the gate by itself.
                if (isPool || source.isWrapperFor(kind.type()) && !source.isWrapperFor(XidDataSource.class)) {
                    Object pool = isPool ? source : source.unwrap(kind.type());
                    int size = (int) kind.maximum().invoke(pool);
                    // Older versions of HikariCP apply their default only when they start.
                    return new Pool(GATES.computeIfAbsent(pool, key -> new PoolGate(kind.name())),
                            size < 0 && kind.name().equals(HIKARI) ? HIKARI_DEFAULT_SIZE : size);
                }
            }
        } catch (SQLException | ReflectiveOperationException | RuntimeException cannotTell) {
            // Some data sources refuse to be unwrapped, and work all the same.
        }
        return null;
    }
}
