package accede.spring;

import accede.Accede;
import accede.Actions;
import accede.BackgroundJobs;
import accede.OptOuts;
import accede.XidDataSource;
import accede.XidFilter;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.Filter;
import java.lang.System.Logger.Level;
import org.springframework.aop.Advisor;
import org.springframework.aop.config.AopConfigUtils;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnWebApplication;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.ImportBeanDefinitionRegistrar;
import org.springframework.context.annotation.Lazy;
import org.springframework.context.annotation.Role;
import org.springframework.core.Ordered;
import org.springframework.core.PriorityOrdered;
import org.springframework.core.env.Environment;
import org.springframework.core.type.AnnotationMetadata;
import org.springframework.util.function.SingletonSupplier;
import org.springframework.web.servlet.handler.MappedInterceptor;

/** Hooks each part of Spring that is on the class path. {@code accede.enabled=false} turns all of it off. */
@AutoConfiguration
@ConditionalOnProperty(name = "accede.enabled", matchIfMissing = true)
@Import(AccedeAutoConfiguration.Proxying.class)
public final class AccedeAutoConfiguration {
    /**
     * The post-processors get their arguments by name. A search by type would create the application's factory beans
     * before Spring can inject their fields.
     */
    private static final String ENVIRONMENT = "#{environment}";
    private static final String BEANS = "#{beanFactory}";
    private static final String PHASES = "#{accedePhases}";

    AccedeAutoConfiguration() {
    }

    @Bean
    @ConditionalOnMissingBean
    static Accede accede(Environment environment, ConfigurableListableBeanFactory beans) {
        var settings = AccedeProperties.of(environment);
        var builder = Accede.builder().codec(SingletonSupplier.of(() -> Mappers.codec(beans)));
        if (settings.coordinator() != null && !settings.coordinator().isEmpty()) {
            builder.coordinator(settings.coordinator());
        }
        if (settings.undoWait() != null) {
            builder.undoWait(settings.undoWait());
        }
        return builder.build();
    }

    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    static Advisor accedeGlobalTransactions(ObjectProvider<Accede> accede, Environment environment,
            ConfigurableListableBeanFactory beans) {
        return GlobalTransactionAdvisor.create(SingletonSupplier.of(accede::getObject), environment, new Keys(beans));
    }

    @Bean
    @ConditionalOnMissingBean
    @ConditionalOnProperty("accede.actions.url")
    static Actions accedeActions(Accede accede, Environment environment) {
        var settings = AccedeProperties.of(environment).actions();
        return new Actions(accede, settings.url(), settings.secret().toArray(String[]::new));
    }

    @Bean
    static ActionMethods accedeActionMethods(ConfigurableListableBeanFactory beans, Environment environment) {
        return new ActionMethods(beans, environment);
    }

    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    static Advisor accedeActionCalls(ObjectProvider<ActionMethods> methods) {
        return ActionAdvisor.create(SingletonSupplier.of(methods::getObject));
    }

    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    static Phases accedePhases() {
        return new Phases();
    }

    @Bean
    static DataSources accedeDataSources(@Value(BEANS) ConfigurableListableBeanFactory beans,
            @Value(ENVIRONMENT) Environment environment, @Value(PHASES) Phases phases) {
        var settings = AccedeProperties.of(environment);
        boolean defers = settings.defers();
        return new DataSources(beans, settings, new XidDataSource.Container() {
            @Override
            public boolean isStarting() {
                return phases.isStarting();
            }

            @Override
            public void committed() {
                if (defers) {
                    DeferredSynchronization.replaceAll();
                }
            }

            @Override
            public boolean wrapsTest() {
                return Tests.isInManagedTransaction();
            }

            @Override
            public boolean runAfterCommit(Runnable hooks) {
                return CommitHooks.schedule(hooks);
            }
        });
    }

    @Bean
    static AsyncMethods accedeAsyncMethods(@Value(PHASES) Phases phases) {
        return new AsyncMethods(phases);
    }

    @Bean
    static ExecutorBeans accedeExecutorBeans(@Value(BEANS) ConfigurableListableBeanFactory beans,
            @Value(PHASES) Phases phases) {
        return new ExecutorBeans(beans, phases);
    }

    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    static Advisor accedeLocalMethods() {
        return BackgroundWork.advisor();
    }

    @Bean
    static CoordinatorHealth accedeCoordinatorHealth(ObjectProvider<Accede> accede,
            @Value(ENVIRONMENT) Environment environment) {
        return new CoordinatorHealth(accede::getObject, environment);
    }

    /** Spring creates this before any ordinary bean, so it also makes the settings that hold for the whole process. */
    @Bean
    static EarlyBeans accedeEarlyBeans(@Value(ENVIRONMENT) Environment environment) {
        if (!AccedeProperties.of(environment).deferAfterCommit()) {
            OptOuts.note("accede.defer-after-commit=false");
        }
        BackgroundJobs.recognize(BackgroundWork::runsJobs);
        return new EarlyBeans();
    }

    /** Makes {@link GlobalTransaction} work even with {@code spring.aop.auto=false}. */
    static final class Proxying implements ImportBeanDefinitionRegistrar {
        @Override
        public void registerBeanDefinitions(AnnotationMetadata metadata, BeanDefinitionRegistry registry) {
            AopConfigUtils.registerAutoProxyCreatorIfNecessary(registry);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.transaction.TransactionManager")
    static class Transactions {
        @Bean
        static TransactionManagers accedeTransactionManagers(@Value(ENVIRONMENT) Environment environment) {
            return new TransactionManagers(AccedeProperties.of(environment).defers());
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = JmsSessions.FACTORY)
    static class Jms {
        @Bean
        static JmsSessions accedeJmsSessions() {
            return new JmsSessions();
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnWebApplication(type = ConditionalOnWebApplication.Type.SERVLET)
    static class Servlets {
        /** Before Spring Session and Spring Security, whose filters write. */
        private static final int ORDER = Ordered.HIGHEST_PRECEDENCE + 10;

        @Bean
        @ConditionalOnProperty("accede.actions.url")
        FilterRegistrationBean<ActionFilter> accedeActionFilter(Actions actions, Environment environment) {
            var filter = new ActionFilter(actions, AccedeProperties.of(environment).actions());
            var bean = new FilterRegistrationBean<>(filter);
            bean.setOrder(ORDER - 1);
            return bean;
        }
    }

    /** An application's own filter gets no vanguard, because it may leave out requests that have an XID. */
    @Configuration(proxyBeanMethods = false)
    @ConditionalOnWebApplication(type = ConditionalOnWebApplication.Type.SERVLET)
    @ConditionalOnMissingBean(value = XidFilter.class, parameterizedContainer = FilterRegistrationBean.class)
    static class Filters {
        @Bean
        FilterRegistrationBean<XidFilter> accedeFilter(Accede accede, Environment environment) {
            var settings = AccedeProperties.of(environment);
            XidFilter filter = (settings.strict() ? XidFilter.strict() : new XidFilter()).client(accede);
            var bean = new FilterRegistrationBean<>(filter.localByDefault(settings.localByDefault()));
            bean.setDispatcherTypes(DispatcherType.REQUEST, DispatcherType.ASYNC, DispatcherType.ERROR);
            bean.setOrder(Servlets.ORDER);
            return bean;
        }

        @Bean
        FilterRegistrationBean<Filter> accedeVanguard(FilterRegistrationBean<XidFilter> accedeFilter) {
            var bean = new First();
            bean.setFilter(accedeFilter.getFilter().vanguard());
            bean.setDispatcherTypes(DispatcherType.REQUEST, DispatcherType.ASYNC, DispatcherType.ERROR);
            bean.setOrder(Ordered.HIGHEST_PRECEDENCE);
            return bean;
        }

        /** Precedes even the filters that have the highest precedence. */
        private static final class First extends FilterRegistrationBean<Filter> implements PriorityOrdered {
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnWebApplication(type = ConditionalOnWebApplication.Type.REACTIVE)
    @Lazy(false)
    static class WebFlux {
        WebFlux() {
            System.getLogger(AccedeAutoConfiguration.class.getName()).log(Level.WARNING, "this service's requests"
                    + " cannot join a global transaction, because the starter has no filter for WebFlux");
        }
    }

    /** No {@code WebMvcConfigurer}, because Spring ignores those beside a {@code WebMvcConfigurationSupport}. */
    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.web.servlet.DispatcherServlet")
    static class Mvc {
        @Bean
        static HandledExceptions accedeHandledExceptions() {
            return new HandledExceptions();
        }

        @Bean
        static MappedInterceptor accedeAsyncHandlers() {
            return new MappedInterceptor(null, new AsyncHandlers());
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.web.client.RestTemplate")
    static class Rest {
        @Bean
        static RestClients accedeRestClients(@Value(ENVIRONMENT) Environment environment) {
            return new RestClients(AccedeProperties.of(environment));
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.web.reactive.function.client.WebClient")
    static class Reactive {
        @Bean
        static WebClients accedeWebClients(@Value(ENVIRONMENT) Environment environment) {
            return new WebClients(AccedeProperties.of(environment));
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "feign.Capability")
    static class OpenFeign {
        @Bean
        @ConditionalOnMissingBean
        StrictCapability accedeFeignCapability(Environment environment) {
            return new StrictCapability(AccedeProperties.of(environment).allowed());
        }

        @Bean
        static FeignClients accedeFeignClients(ObjectProvider<StrictCapability> capability) {
            return new FeignClients(SingletonSupplier.of(capability::getObject));
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "org.springframework.cloud.client.circuitbreaker.CircuitBreakerFactory")
    static class SpringCloud {
        @Bean
        static CircuitBreakers accedeCircuitBreakers() {
            return new CircuitBreakers();
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "io.github.resilience4j.circuitbreaker.CircuitBreakerRegistry")
    static class Resilience4j {
        @Bean
        static OpenCircuits accedeOpenCircuits() {
            return new OpenCircuits();
        }

        @Bean
        static FallbackMethods accedeFallbackMethods() {
            return new FallbackMethods();
        }
    }
}
