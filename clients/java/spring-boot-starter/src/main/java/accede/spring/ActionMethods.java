package accede.spring;

import accede.Actions;
import accede.Call;
import accede.DefinedAction;
import accede.Step;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Type;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.framework.autoproxy.AutoProxyUtils;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.convert.DurationStyle;
import org.springframework.core.GenericTypeResolver;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.core.env.Environment;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** The actions that {@link AccedeAction} defines. Inject it to use them as a saga's steps. */
public final class ActionMethods implements SmartInitializingSingleton {
    private static final boolean HAS_TRANSACTIONS = ClassUtils.isPresent(
            "org.springframework.transaction.TransactionManager", ActionMethods.class.getClassLoader());

    private final ConfigurableListableBeanFactory beans;
    private final Environment environment;
    private final Map<String, DefinedAction<Object, Object, Exception>> defined = new ConcurrentHashMap<>();

    ActionMethods(ConfigurableListableBeanFactory beans, Environment environment) {
        this.beans = beans;
        this.environment = environment;
    }

    /** Returns a step for {@link accede.Accede#runSaga}; see {@link DefinedAction#step}. */
    public Step step(String action, Object input) {
        return find(action).step(input);
    }

    DefinedAction<Object, Object, Exception> find(String name) {
        var action = defined.get(name);
        if (action == null) {
            throw new IllegalStateException("no @AccedeAction \"" + name + "\" is defined, only " + defined.keySet()
                    + "; check the name, and do not call an action while beans are still being created");
        }
        return action;
    }

    /** Also creates lazy beans with actions, because a callback may come before their first use. */
    @Override
    public void afterSingletonsInstantiated() {
        for (String bean : beans.getBeanDefinitionNames()) {
            Class<?> found = beans.getBeanDefinition(bean).isAbstract() ? null
                    : AutoProxyUtils.determineTargetClass(beans, bean);
            Class<?> type = found == null ? Object.class : ClassUtils.getUserClass(found);
            List<Method> methods = methodsOf(type);
            MethodChecks.checkTransactions(type, methods);
            for (Method method : methods) {
                AccedeAction action = AnnotatedElementUtils.findMergedAnnotation(method, AccedeAction.class);
                if (action != null) {
                    define(bean, type, method, action);
                }
            }
        }
    }

    private static List<Method> methodsOf(Class<?> type) {
        try {
            return type.getName().startsWith("org.springframework.boot.")
                    || !AnnotationUtils.isCandidateClass(type, AccedeAction.class) ? List.of()
                    : List.of(ReflectionUtils.getUniqueDeclaredMethods(type, ReflectionUtils.USER_DECLARED_METHODS));
        } catch (IllegalStateException | LinkageError needsAnAbsentLibrary) {
            return List.of();
        }
    }

    private void define(String beanName, Class<?> type, Method run, AccedeAction settings) {
        Actions actions = beans.getBeanProvider(Actions.class).getIfAvailable(() -> {
            throw MethodChecks.refusal(run, "is an action, which needs accede.actions.url and accede.actions.secret");
        });
        if (!beans.isSingleton(beanName)) {
            throw MethodChecks.refusal(run, "is an action of a bean that a callback cannot find; use a singleton");
        }
        MethodChecks.requireIntercepted(type, run, "its confirm and cancel");
        MethodChecks.requireHandler(type, run, run);
        Object bean = beans.getBean(beanName);
        Type input = run.getParameterCount() == 1 ? Void.class
                : GenericTypeResolver.resolveType(run.getGenericParameterTypes()[1], type);
        var builder = actions.define(settings.name(), input,
                        GenericTypeResolver.resolveType(run.getGenericReturnType(), type))
                .timeout(DurationStyle.detectAndParse(environment.resolveRequiredPlaceholders(settings.timeout())));
        Method cancel = handler(type, run, settings.cancel());
        Method confirm = settings.confirm().isEmpty() ? null : handler(type, run, settings.confirm());
        builder.cancel(invoking(bean, cancel)::run).confirm(confirm == null ? null : invoking(bean, confirm)::run);
        if (HAS_TRANSACTIONS && bean instanceof Advised proxy) {
            proxy.addAdvisor(HandlerTransactions.rollingBack(new HashSet<>(Arrays.asList(run, confirm, cancel))));
        }
        defined.put(settings.name(), builder.run(invoking(bean, run)));
    }

    private static Method handler(Class<?> type, Method run, String name) {
        List<Method> found = methodsOf(type).stream().filter(method -> method.getName().equals(name)).toList();
        if (found.size() != 1) {
            throw MethodChecks.refusal(run, "names the handler \"" + name + "\", but its bean has " + found.size()
                    + " methods of that name; it must have one");
        }
        MethodChecks.requireHandler(type, found.get(0), run);
        return found.get(0);
    }

    private static DefinedAction.Run<Object, Object, Exception> invoking(Object bean, Method declared) {
        Method method = AopUtils.selectInvocableMethod(declared, bean.getClass());
        ReflectionUtils.makeAccessible(method);
        return (call, input) -> HAS_TRANSACTIONS ? HandlerTransactions.apart(() -> invoke(bean, method, call, input))
                : invoke(bean, method, call, input);
    }

    private static Object invoke(Object bean, Method method, Call call, Object input) throws Exception {
        try {
            return method.invoke(bean, Stream.of(call, input).limit(method.getParameterCount()).toArray());
        } catch (InvocationTargetException failed) {
            ReflectionUtils.rethrowException(failed.getCause());
            throw failed;
        }
    }
}
