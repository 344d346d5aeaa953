package accede;

import java.util.ArrayList;
import java.util.Collection;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.Status;
import org.hibernate.event.spi.EventSource;
import org.hibernate.type.Type;

/** A copy of a session's entities. It tells later changes from earlier ones, which Hibernate's own check cannot. */
final class EntityStates {
    private record State(Status status, Type[] types, Object[] values) {
        boolean isSameAs(State other) {
            for (int at = 0; at < types.length; at++) {
                if (types[at].isCollectionType() ? !values[at].equals(other.values[at])
                        : !types[at].isSame(values[at], other.values[at])) {
                    return false;
                }
            }
            return status == other.status;
        }
    }

    private final Map<Object, State> states = new IdentityHashMap<>();

    /** Stands for a session without entities. */
    EntityStates() {
    }

    EntityStates(EventSource session) {
        for (var each : session.getPersistenceContext().reentrantSafeEntityEntries()) {
            states.put(each.getKey(), copy(each.getKey(), each.getValue(), session));
        }
    }

    boolean differFrom(EventSource session) {
        boolean hasNewEntities = false;
        for (var now : new EntityStates(session).states.entrySet()) {
            State before = states.get(now.getKey());
            if (before != null && !before.isSameAs(now.getValue())) {
                return true;
            }
            hasNewEntities |= before == null;
        }
        return hasNewEntities && session.isDirty();
    }

    @SuppressWarnings({"deprecation", "removal"}) // Hibernate 5 has no getValues.
    private static State copy(Object entity, EntityEntry entry, EventSource session) {
        Type[] types = entry.getPersister().getPropertyTypes();
        Object[] values = entry.getPersister().getPropertyValues(entity);
        for (int at = 0; at < types.length; at++) {
            values[at] = types[at].isCollectionType()
                    ? changedElements(values[at]) : types[at].deepCopy(values[at], session.getFactory());
        }
        return new State(entry.getStatus(), types, values);
    }

    /** Returns a value to compare. It loads no lazy collection, and stays equal if one is only loaded. */
    private static Object changedElements(Object collection) {
        if (collection instanceof PersistentCollection<?> managed
                && (!managed.isDirty() || !managed.wasInitialized())) {
            return managed.isDirty();
        }
        if (collection instanceof Map<?, ?> map) {
            return List.of(new ArrayList<>(map.keySet()), new ArrayList<>(map.values()));
        }
        return collection instanceof Collection<?> elements ? new ArrayList<>(elements) : List.of();
    }
}
