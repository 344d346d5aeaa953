package accede.spring;

import accede.XidDataSource;
import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandles;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.BiConsumer;
import java.util.function.BiPredicate;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Hooks the members of a router of baomidou's dynamic-datasource, without depending on that library. Hooking the router
 * itself is not enough: in {@code @DSTransactional}, its connections ignore {@code commit} and {@code close}, and it
 * ends the members' connections later.
 *
 * <p>The router's {@code getConnection} runs with a second proxy as {@code this}, which intercepts its call of
 * {@code determineDataSource}. That hooks every member, even one that is added later or that only a subclass knows.
 * The application still gets the members themselves, which it may cast.
 */
final class DynamicRouter {
    private static final String BASE = "com.baomidou.dynamic.datasource.ds.AbstractRoutingDataSource";
    private static final String CHOOSE = "determineDataSource";
    private static final String CONTEXT = "com.baomidou.dynamic.datasource.tx.TransactionContext";
    private static final boolean IS_PRESENT = ClassUtils.isPresent(CONTEXT, DynamicRouter.class.getClassLoader());

    final DataSource proxy;
    private final DataSource router;
    private final String name;
    /** Takes a member and its name. */
    private final BiPredicate<DataSource, String> needsNoHook;
    private final XidDataSource.Container container;
    private final Map<Method, MethodHandle> inherited = new ConcurrentHashMap<>();

    DynamicRouter(DataSource router, String name, XidDataSource.Container container,
            BiPredicate<DataSource, String> needsNoHook) {
        this.router = router;
        this.name = name;
        this.container = container;
        this.needsNoHook = needsNoHook;
        proxy = (DataSource) Proxies.intercepting(router, this::intercept);
        // This makes the router, and none of its members, the default database of idempotency keys.
        new XidDataSource(proxy, container);
    }

    /** Whether this is such a router, and its {@code getConnection} can run on a proxy, whose fields are empty. */
    static boolean canHook(DataSource source) {
        Class<?> type = source.getClass();
        return Stream.of(type.getMethods()).filter(method -> method.getName().equals("getConnection"))
                .map(Method::getDeclaringClass).allMatch(owner -> owner.getName().equals(BASE)
                        && Stream.of(owner.getDeclaredFields()).allMatch(it -> Modifier.isStatic(it.getModifiers())))
                && !Modifier.isFinal(type.getModifiers()) && Stream.of(CHOOSE, "getPrimary")
                        .map(method -> ReflectionUtils.findMethod(type, method))
                        .noneMatch(method -> method != null && Modifier.isFinal(method.getModifiers()));
    }

    /** Runs code outside any {@code @DSTransactional}, whose connections stay bound to the thread while they commit. */
    static void runApart(Runnable code) {
        Object transaction = IS_PRESENT ? callContext("getXID") : null;
        if (transaction == null) {
            code.run();
            return;
        }
        callContext("unbind", transaction);
        try {
            code.run();
        } finally {
            callContext("bind", transaction);
        }
    }

    private static Object callContext(String name, Object... arguments) {
        Class<?> type = ClassUtils.resolveClassName(CONTEXT, DynamicRouter.class.getClassLoader());
        return ReflectionUtils.invokeMethod(ClassUtils.getMethod(type, name, (Class<?>[]) null), null, arguments);
    }

    /** Passes on the member that serves a call without {@code @DS}, and its name, unless it needs no hook. */
    void withDefaultMember(BiConsumer<String, XidDataSource> action) {
        DataSource member;
        try {
            member = (DataSource) ask(CHOOSE);
        } catch (RuntimeException noneYet) {
            // Members may be added later, or be chosen by a request. Their connections are guarded all the same.
            return;
        }
        String memberName = nameOf(member);
        if (!needsNoHook.test(member, memberName)) {
            action.accept(memberName, hook(member, memberName));
        }
    }

    private Object intercept(MethodInvocation call) throws Throwable {
        Method method = call.getMethod();
        if (method.getName().equals("getConnection")) {
            return inherited.computeIfAbsent(method, this::onProxy).invokeWithArguments(call.getArguments());
        }
        return call.proceed();
    }

    private Object hookChosenMember(MethodInvocation call) throws Throwable {
        Object result = call.proceed();
        if (!call.getMethod().getName().equals(CHOOSE) || !(result instanceof DataSource member)) {
            return result;
        }
        String memberName = nameOf(member);
        return needsNoHook.test(member, memberName) ? member : hook(member, memberName);
    }

    private XidDataSource hook(DataSource member, String memberName) {
        return XidDataSource.auxiliary(member, container, "use the data source inside XidContext.local, or accept"
                + " that its writes survive a rollback with accede.outside-data-sources=" + memberName);
    }

    /** Does what {@code super.getConnection} would do in the second proxy's class. */
    private MethodHandle onProxy(Method method) {
        Class<?> base = method.getDeclaringClass();
        try {
            return MethodHandles.privateLookupIn(base, MethodHandles.lookup()).unreflectSpecial(method, base)
                    .bindTo(Proxies.intercepting(router, this::hookChosenMember));
        } catch (IllegalAccessException error) {
            throw new IllegalStateException("cannot hook dynamic-datasource; put it on the class path", error);
        }
    }

    /** Returns the bean's name, followed by a dot and the member's key if the router lists that member. */
    private String nameOf(DataSource member) {
        Map<?, ?> members = ask("getDataSources") instanceof Map<?, ?> listed ? listed : Map.of();
        return members.entrySet().stream().filter(entry -> entry.getValue() == member).findAny()
                .map(entry -> name + "." + entry.getKey()).orElse(name);
    }

    /** Returns null if the router has no such method. */
    private Object ask(String getter) {
        Method method = ReflectionUtils.findMethod(router.getClass(), getter);
        if (method == null) {
            return null;
        }
        ReflectionUtils.makeAccessible(method);
        return ReflectionUtils.invokeMethod(method, router);
    }
}
