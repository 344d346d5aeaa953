package accede;

import java.lang.System.Logger.Level;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.hibernate.boot.registry.StandardServiceInitiator;
import org.hibernate.boot.registry.StandardServiceRegistryBuilder;
import org.hibernate.cache.internal.NoCachingRegionFactory;
import org.hibernate.cache.internal.RegionFactoryInitiator;
import org.hibernate.cache.spi.DomainDataRegion;
import org.hibernate.cache.spi.QueryResultsRegion;
import org.hibernate.cache.spi.RegionFactory;
import org.hibernate.cache.spi.TimestampsRegion;
import org.hibernate.cache.spi.access.CachedDomainDataAccess;
import org.hibernate.engine.spi.SharedSessionContractImplementor;
import org.hibernate.service.spi.ServiceContributor;
import org.hibernate.service.spi.ServiceRegistryImplementor;

/**
 * Keeps undecided rows out of Hibernate's second-level cache and its cache of queries. Hibernate finds this class by
 * itself.
 *
 * <p>Nothing that is read under an XID enters a cache. An entity, a collection or a table that is written under an XID
 * is never again served from one. Evicting would not do: any reader can put a row back until the undo has reached
 * it, and a called service does not learn when that is.
 */
public final class HibernateCaches implements ServiceContributor {
    private static final System.Logger LOG = System.getLogger(HibernateCaches.class.getName());

    /** Called by Hibernate. */
    public HibernateCaches() {
    }

    @Override
    public void contribute(StandardServiceRegistryBuilder services) {
        services.addInitiator(new StandardServiceInitiator<RegionFactory>() {
            @Override
            public Class<RegionFactory> getServiceInitiated() {
                return RegionFactory.class;
            }

            @Override
            public RegionFactory initiateService(Map<String, Object> settings, ServiceRegistryImplementor registry) {
                RegionFactory factory = RegionFactoryInitiator.INSTANCE.initiateService(settings, registry);
                return factory == null || factory instanceof NoCachingRegionFactory
                        ? factory : (RegionFactory) new Regions(factory).asTarget();
            }
        });
    }

    /** Reports a write of which Hibernate may not tell the entity's cache, such as an insert with a generated id. */
    static void noteWrite(CachedDomainDataAccess cache) {
        if (cache != null && Proxy.isProxyClass(cache.getClass())
                && Proxy.getInvocationHandler(cache) instanceof Entries entries) {
            entries.noteWrite();
        }
    }

    private static boolean hasXid() {
        return XidContext.scope().xid != null;
    }

    /** Wraps the factory of regions or a region of entities, and the caches that they hand out. */
    private static final class Regions extends Forwarder {
        private final Map<CachedDomainDataAccess, Object> caches = new ConcurrentHashMap<>();

        Regions(Object target) {
            super(target);
        }

        @Override
        Object handle(Object wrapper, Method method, Object[] arguments) throws Throwable {
            Object result = forward(method, arguments);
            Class<?> type = method.getReturnType();
            if (result instanceof CachedDomainDataAccess cache) {
                return caches.computeIfAbsent(cache, _ -> new Entries(cache, arguments[0]).asTarget());
            }
            return type == DomainDataRegion.class ? new Regions(result).asTarget()
                    : type == QueryResultsRegion.class ? new Results(result).asTarget()
                    : type == TimestampsRegion.class ? new Timestamps(result).asTarget() : result;
        }
    }

    /** Wraps the cache of one entity, collection or natural id. */
    private static final class Entries extends Forwarder {
        private static final Set<String> WRITES = Set.of("insert", "afterInsert", "update", "afterUpdate", "lockItem",
                "lockRegion", "remove", "removeAll", "evict", "evictAll");

        private final CachedDomainDataAccess cache;
        private final Object role;
        private volatile boolean isOff;

        Entries(CachedDomainDataAccess cache, Object role) {
            super(cache);
            this.cache = cache;
            this.role = role;
        }

        void noteWrite() {
            if (!isOff && hasXid()) {
                isOff = true;
                LOG.log(Level.INFO, "Hibernate no longer caches {0}, because a global transaction writes it", role);
            }
        }

        @Override
        Object handle(Object wrapper, Method method, Object[] arguments) throws Throwable {
            String name = method.getName();
            if (WRITES.contains(name)) {
                noteWrite();
            }
            if (!isOff) {
                return name.equals("putFromLoad") && hasXid() ? false : forward(method, arguments);
            }
            return switch (name) {
                case "get" -> null;
                case "contains", "putFromLoad", "insert", "afterInsert" -> false;
                case "update", "afterUpdate" -> {
                    // Other processes may share the cache.
                    cache.remove((SharedSessionContractImplementor) arguments[0], arguments[1]);
                    yield false;
                }
                default -> forward(method, arguments);
            };
        }
    }

    /** Wraps a region of queries' results. */
    private static final class Results extends Forwarder {
        Results(Object target) {
            super(target);
        }

        @Override
        Object handle(Object wrapper, Method method, Object[] arguments) throws Throwable {
            return method.getName().equals("putIntoCache") && hasXid() ? null : forward(method, arguments);
        }
    }

    /** Wraps the time of each table's last change. Hibernate ignores a query's result that is older. */
    private static final class Timestamps extends Forwarder {
        private final Set<Object> writtenTables = ConcurrentHashMap.newKeySet();

        Timestamps(Object target) {
            super(target);
        }

        @Override
        Object handle(Object wrapper, Method method, Object[] arguments) throws Throwable {
            if (method.getName().equals("putIntoCache") && hasXid()) {
                writtenTables.add(arguments[0]);
            }
            return method.getName().equals("getFromCache") && writtenTables.contains(arguments[0])
                    ? Long.valueOf(Long.MAX_VALUE) : forward(method, arguments);
        }
    }
}
