package accede.spring;

import feign.Capability;
import feign.Feign;
import java.lang.invoke.MethodHandles;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.List;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.springframework.aop.support.AopUtils;
import org.springframework.core.PriorityOrdered;
import org.springframework.util.ReflectionUtils;

/** Makes a {@code @FeignClient} strict where the bean {@link StrictCapability} alone would not. */
final class FeignClients extends HttpClients implements PriorityOrdered {
    private final Supplier<StrictCapability> capability;

    FeignClients(Supplier<StrictCapability> capability) {
        super("org.springframework.cloud.openfeign.FeignBuilderCustomizer");
        this.capability = capability;
    }

    /** Inside Spring's proxies, because a cache that answers in the client's place is no failure. */
    @Override
    public int getOrder() {
        return LOWEST_PRECEDENCE;
    }

    @Override
    @SuppressWarnings("unchecked")
    Object hook(Object builder) {
        Field field = ReflectionUtils.findField(builder.getClass(), "capabilities");
        ReflectionUtils.makeAccessible(field);
        var capabilities = (List<Capability>) ReflectionUtils.getField(field, builder);
        // A client that does not inherit the application's configuration gets customizers, but no capabilities.
        if (capabilities.stream().noneMatch(StrictCapability.class::isInstance)) {
            capabilities.add(capability.get());
        }
        // Another library's builder may replace the capability's handlers, or block a call before it reaches them.
        if (!builder.getClass().getName().matches("(feign|org\\.springframework\\.cloud\\.openfeign)\\..*")) {
            capabilities.replaceAll(each -> each instanceof StrictCapability strict ? strict.forRequestsOnly() : each);
        }
        return builder;
    }

    /** Wraps a client whose methods no capability watches. */
    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        Class<?>[] types = bean.getClass().getInterfaces();
        if (!Proxy.isProxyClass(bean.getClass()) || types.length != 1 || !isFeignClient(types[0])
                || StrictCapability.watchesMethodsOf(types[0])) {
            return bean;
        }
        return Proxy.newProxyInstance(types[0].getClassLoader(), types,
                (proxy, method, arguments) -> invoke(proxy, bean, method, arguments));
    }

    private static boolean isFeignClient(Class<?> type) {
        return Stream.of(type.getAnnotations()).anyMatch(annotation ->
                annotation.annotationType().getName().equals("org.springframework.cloud.openfeign.FeignClient"));
    }

    private Object invoke(Object proxy, Object client, Method method, Object[] arguments) throws Throwable {
        Class<?> owner = method.getDeclaringClass();
        if (method.isDefault()) {
            // Its calls of the other methods must pass this proxy too.
            return MethodHandles.privateLookupIn(owner, MethodHandles.lookup()).unreflectSpecial(method, owner)
                    .asFixedArity().bindTo(proxy).invokeWithArguments(arguments);
        }
        if (owner == Object.class) {
            return method.getName().equals("equals") ? proxy == arguments[0] : method.invoke(client, arguments);
        }
        return capability.get().watch(Feign.configKey(client.getClass().getInterfaces()[0], method), true,
                given -> AopUtils.invokeJoinpointUsingReflection(client, method, given), arguments);
    }
}
