package accede.spring;

import accede.Key;
import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.context.expression.BeanFactoryResolver;
import org.springframework.context.expression.MethodBasedEvaluationContext;
import org.springframework.core.DefaultParameterNameDiscoverer;
import org.springframework.core.GenericTypeResolver;
import org.springframework.core.ParameterNameDiscoverer;
import org.springframework.expression.Expression;
import org.springframework.expression.spel.standard.SpelExpressionParser;
import org.springframework.util.ClassUtils;

/** Makes the idempotency key that a {@link GlobalTransaction} describes. */
final class Keys {
    private static final ParameterNameDiscoverer NAMES = new DefaultParameterNameDiscoverer();
    private static final boolean HAS_HIBERNATE =
            Stream.of("org.springframework.orm.jpa.EntityManagerHolder", "org.hibernate.Session")
                    .allMatch(name -> ClassUtils.isPresent(name, Keys.class.getClassLoader()));

    private final ListableBeanFactory beans;
    private final Map<String, Expression> expressions = new ConcurrentHashMap<>();

    Keys(ListableBeanFactory beans) {
        this.beans = beans;
    }

    Key<Object> of(GlobalTransaction settings, Class<?> type, Method method, Object[] arguments) {
        Object value = settings.key().isEmpty() ? null : evaluate(settings.key(), method, arguments);
        if (value == null) {
            return Key.of(null, null, Object.class);
        }
        if (!(value instanceof CharSequence || value instanceof Number || value instanceof UUID)) {
            // Its toString may differ for each instance, or be the same for all.
            throw MethodChecks.refusal(method, "has a " + value.getClass().getName() + " as its key; use a string,"
                    + " a number or a UUID");
        }
        Object request = settings.request().isEmpty() ? Arrays.asList(arguments)
                : evaluate(settings.request(), method, arguments);
        Key<Object> key =
                Key.of(value.toString(), request, GenericTypeResolver.resolveType(method.getGenericReturnType(), type));
        DataSource database = database(settings.database(), method);
        return database == null ? key.withoutDatabase()
                : key.database(HAS_HIBERNATE ? OpenSessions.preferring(database) : database);
    }

    private Object evaluate(String expression, Method method, Object[] arguments) {
        var context = new MethodBasedEvaluationContext(null, method, arguments, NAMES) {
            /** SpEL takes an unknown variable for null, which here would mean that there is no key. */
            @Override
            public Object lookupVariable(String name) {
                String[] names = NAMES.getParameterNames(method);
                if (names != null && Arrays.asList(names).contains(name) || IntStream.range(0, arguments.length)
                        .anyMatch(at -> name.equals("p" + at) || name.equals("a" + at))) {
                    return super.lookupVariable(name);
                }
                throw MethodChecks.refusal(method, "has no parameter #" + name + "; check the name, and compile with"
                        + " -parameters, or use #p0");
            }
        };
        context.setBeanResolver(new BeanFactoryResolver(beans));
        return expressions.computeIfAbsent(expression, new SpelExpressionParser()::parseExpression).getValue(context);
    }

    /** Returns null for none. */
    private DataSource database(String name, Method method) {
        if (!name.isEmpty()) {
            return name.equals(GlobalTransaction.NO_DATABASE) ? null : beans.getBean(name, DataSource.class);
        }
        DataSource primary = beans.getBeanProvider(DataSource.class).getIfUnique();
        if (primary == null && beans.getBeanNamesForType(DataSource.class).length > 0) {
            throw MethodChecks.refusal(method, "has an idempotency key, but no data source is the primary one; name"
                    + " the one for its result with the attribute database");
        }
        if (primary == null) {
            throw MethodChecks.refusal(method, "has an idempotency key but no database, so a late duplicate would run"
                    + " again; add a data source, or accept that with database = GlobalTransaction.NO_DATABASE");
        }
        return primary;
    }
}
