package accede.spring;

import java.util.List;
import java.util.function.BiFunction;
import java.util.stream.Stream;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.AbstractBeanFactory;

/**
 * Applies the starter's hooks until Spring has registered them. Otherwise they would miss the beans that another
 * post-processor depends on, as Shiro's does on the data source.
 */
final class EarlyBeans implements BeanFactoryPostProcessor {
    @Override
    public void postProcessBeanFactory(ConfigurableListableBeanFactory beans) {
        List<BeanPostProcessor> hooks = Stream.of(beans.getBeanNamesForType(BeanPostProcessor.class, true, false))
                .filter(name -> isOurs(beans.getType(name, false)))
                .map(name -> beans.getBean(name, BeanPostProcessor.class)).toList();
        beans.addBeanPostProcessor(new Forwarder(hooks, ((AbstractBeanFactory) beans).getBeanPostProcessors()));
    }

    private static boolean isOurs(Class<?> type) {
        return type != null && type.getPackageName().equals(EarlyBeans.class.getPackageName());
    }

    /** {@code registered} is the factory's own list, which grows. */
    private record Forwarder(List<BeanPostProcessor> hooks, List<BeanPostProcessor> registered)
            implements BeanPostProcessor {
        @Override
        public Object postProcessBeforeInitialization(Object bean, String name) {
            return apply(bean, (hook, current) -> hook.postProcessBeforeInitialization(current, name));
        }

        @Override
        public Object postProcessAfterInitialization(Object bean, String name) {
            return apply(bean, (hook, current) -> hook.postProcessAfterInitialization(current, name));
        }

        private Object apply(Object bean, BiFunction<BeanPostProcessor, Object, Object> step) {
            Object result = bean;
            for (BeanPostProcessor hook : hooks) {
                if (!registered.contains(hook)) {
                    result = step.apply(hook, result);
                }
            }
            return result;
        }
    }
}
