package accede.spring;

import java.lang.reflect.Method;
import java.util.function.UnaryOperator;
import javax.sql.DataSource;
import org.springframework.beans.BeanUtils;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Hooks the data sources that Spring Boot makes for Flyway and Liquibase if they have their own URL or user. Those are
 * no beans, and the proxy would refuse their writes. By reflection, because a service may lack either library.
 */
final class Migrations {
    private Migrations() {
    }

    /** Returns the bean, or its replacement. The hook returns a data source itself if that needs none. */
    static Object hook(Object bean, UnaryOperator<DataSource> hook) {
        if (bean.getClass().getName().equals("org.flywaydb.core.Flyway")) {
            // This is a copy.
            Object configuration = get(bean, "getConfiguration");
            Class<?> type = ClassUtils.getMethod(bean.getClass(), "getConfiguration").getReturnType();
            return !replaceSource(configuration, hook) ? bean : BeanUtils.instantiateClass(
                    ClassUtils.getConstructorIfAvailable(bean.getClass(), type), configuration);
        }
        if (bean.getClass().getName().endsWith("SpringLiquibase")) {
            replaceSource(bean, hook);
        }
        return bean;
    }

    private static boolean replaceSource(Object owner, UnaryOperator<DataSource> hook) {
        Method setter = ClassUtils.getMethodIfAvailable(owner.getClass(), "setDataSource", DataSource.class);
        if (setter == null || !(get(owner, "getDataSource") instanceof DataSource source)) {
            return false;
        }
        DataSource hooked = hook.apply(source);
        if (hooked != source) {
            ReflectionUtils.invokeMethod(setter, owner, hooked);
        }
        return hooked != source;
    }

    private static Object get(Object owner, String getter) {
        return ReflectionUtils.invokeMethod(ClassUtils.getMethod(owner.getClass(), getter), owner);
    }
}
