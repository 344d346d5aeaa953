package accede;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.util.Objects;
import java.util.stream.Stream;

/** Wraps an object of a wide interface, of which a subclass changes only a few methods. */
abstract class Forwarder implements InvocationHandler {
    private final Object target;

    Forwarder(Object target) {
        this.target = target;
    }

    /** Handles a call to the wrapper, usually with the help of {@link #forward}. */
    abstract Object handle(Object wrapper, Method method, Object[] arguments) throws Throwable;

    final <T> T as(Class<T> type) {
        return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, this));
    }

    /** Returns a wrapper with all the public interfaces of the target. */
    final Object asTarget() {
        Class<?>[] types = Stream.<Class<?>>iterate(target.getClass(), Objects::nonNull, Class::getSuperclass)
                .flatMap(type -> Stream.of(type.getInterfaces())).filter(type -> Modifier.isPublic(type.getModifiers()))
                .distinct().toArray(Class<?>[]::new);
        return Proxy.newProxyInstance(target.getClass().getClassLoader(), types, this);
    }

    @Override
    public final Object invoke(Object wrapper, Method method, Object[] arguments) throws Throwable {
        // The target would not consider itself equal to its wrapper.
        return method.getName().equals("equals") ? wrapper == arguments[0] : handle(wrapper, method, arguments);
    }

    final Object forward(Method method, Object[] arguments) throws Throwable {
        try {
            return method.invoke(target, arguments);
        } catch (InvocationTargetException error) {
            throw error.getCause();
        }
    }
}
