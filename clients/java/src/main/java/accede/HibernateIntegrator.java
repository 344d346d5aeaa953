package accede;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.Set;
import org.hibernate.boot.Metadata;
import org.hibernate.boot.spi.BootstrapContext;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.EventSource;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.PostInsertEvent;
import org.hibernate.integrator.spi.Integrator;
import org.hibernate.service.spi.SessionFactoryServiceRegistry;

/**
 * Lets a transaction see changes that Hibernate has not flushed. Hibernate finds this class by itself.
 *
 * <p>It finds events by name and their sessions by reflection, because both differ between Hibernate's versions.
 */
public final class HibernateIntegrator implements Integrator {
    /** The events by which an entity enters or leaves a session. */
    private static final Set<String> EVENTS =
            Set.of("create", "merge", "delete", "post-load", "lock", "save", "update", "save-update", "replicate");
    /** The events by which a session has written. */
    private static final Set<String> WRITES = Set.of("post-insert", "post-update", "post-delete",
            "post-collection-recreate", "post-collection-update", "post-collection-remove");
    private static final ClassValue<Method> GET_SESSION = new ClassValue<>() {
        @Override
        protected Method computeValue(Class<?> event) {
            try {
                return event.getMethod("getSession");
            } catch (NoSuchMethodException error) {
                throw new IllegalStateException("accede-client does not support this version of Hibernate", error);
            }
        }
    };

    /** Called by Hibernate. */
    public HibernateIntegrator() {
    }

    @Override
    public void integrate(Metadata metadata, BootstrapContext bootstrap, SessionFactoryImplementor factory) {
        for (EventType<?> type : EventType.values()) {
            if (EVENTS.contains(type.eventName()) || WRITES.contains(type.eventName())) {
                listen(factory.getEventEngine().getListenerRegistry(), type);
            }
        }
    }

    /** Called by Hibernate 5, which would not start without it. */
    @SuppressWarnings({"deprecation", "removal"})
    public void integrate(Metadata metadata, SessionFactoryImplementor factory, SessionFactoryServiceRegistry unused) {
        integrate(metadata, null, factory);
    }

    @Override
    public void disintegrate(SessionFactoryImplementor factory, SessionFactoryServiceRegistry services) {
        // The listeners end with their factory.
    }

    private static <T> void listen(EventListenerRegistry registry, EventType<T> type) {
        Class<T> listener = type.baseListenerInterface();
        var handler = new Listener(WRITES.contains(type.eventName()));
        registry.getEventListenerGroup(type).appendListener(
                listener.cast(Proxy.newProxyInstance(listener.getClassLoader(), new Class<?>[] {listener}, handler)));
    }

    private record Listener(boolean isWrite) implements InvocationHandler {
        @Override
        public Object invoke(Object proxy, Method method, Object[] arguments) throws ReflectiveOperationException {
            if (method.getDeclaringClass() == Object.class) {
                return method.getName().equals("equals") ? proxy == arguments[0] : method.invoke(this);
            }
            // Hibernate asks whether the listener needs to be called after the commit.
            if (method.getReturnType() == boolean.class) {
                return false;
            }
            if (arguments[0] instanceof PostInsertEvent insert) {
                HibernateCaches.noteWrite(insert.getPersister().getCacheAccessStrategy());
            }
            // A stateless session holds nothing back.
            if (GET_SESSION.get(arguments[0].getClass()).invoke(arguments[0]) instanceof EventSource session) {
                OrmSessions.use(session, isWrite, () -> new HibernateSession(session));
            }
            return null;
        }
    }
}
