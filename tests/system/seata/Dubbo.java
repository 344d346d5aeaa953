import java.sql.SQLException;
import org.apache.dubbo.config.*;
import org.apache.dubbo.config.spring.*;
import org.apache.seata.rm.tcc.api.*;
import org.springframework.beans.factory.support.BeanDefinitionBuilder;
import org.springframework.context.support.GenericApplicationContext;

/** The application "provider" exports a TCC action through Dubbo at the port DUBBO_PORT. Any other calls it there. */
public class Dubbo {
    /** 127.0.0.1. Given that spelling, Dubbo listens on every address, and calls the address of the host. */
    static final String LOOPBACK = "2130706433";

    public interface Hold {
        @TwoPhaseBusinessAction(name = "hold")
        boolean hold(BusinessActionContext context, @BusinessActionContextParameter(paramName = "amount") String amount);

        boolean commit(BusinessActionContext context) throws SQLException;

        boolean rollback(BusinessActionContext context) throws SQLException;
    }

    public static class Provider implements Hold {
        public boolean hold(BusinessActionContext context, String amount) {
            return true;
        }

        public boolean commit(BusinessActionContext context) throws SQLException {
            if ("broken".equals(context.getActionContext("amount"))) throw new IllegalStateException("broken");
            return Freeze.finish("confirm", context);
        }

        public boolean rollback(BusinessActionContext context) throws SQLException {
            return Freeze.finish("cancel", context);
        }
    }

    public static class Caller implements Service.Action {
        public void start(String amount) {
            ((Hold) Service.spring.getBean("remote")).hold(null, amount);
        }
    }

    public static void main(String[] urls) throws Exception {
        int port = Integer.parseInt(System.getenv("DUBBO_PORT"));
        System.setProperty("DUBBO_IP_TO_BIND", LOOPBACK);
        GenericApplicationContext spring = new GenericApplicationContext();
        Service.register(spring, urls);
        org.apache.dubbo.config.spring.util.DubboBeanUtils.registerCommonBeans(spring);
        ApplicationConfig application = new ApplicationConfig(Service.APPLICATION);
        application.setQosEnable(false);
        BeanDefinitionBuilder remote;
        if (Service.APPLICATION.equals("provider")) {
            spring.registerBeanDefinition("provider", bean(Provider.class).getBeanDefinition());
            remote = bean(ServiceBean.class).addPropertyReference("ref", "provider")
                .addPropertyValue("protocol", new ProtocolConfig("dubbo", port))
                .addPropertyValue("registry", new RegistryConfig(RegistryConfig.NO_AVAILABLE));
        } else {
            spring.registerBeanDefinition("Hold", bean(Caller.class).getBeanDefinition());
            remote = bean(ReferenceBean.class).addPropertyValue("url", "dubbo://" + LOOPBACK + ":" + port)
                .addPropertyValue("timeout", 60000).addPropertyValue("check", false);
        }
        remote.addPropertyValue("application", application).addPropertyValue("interface", Hold.class.getName());
        spring.registerBeanDefinition("remote", remote.getBeanDefinition());
        Service.start(urls);
    }

    static BeanDefinitionBuilder bean(Class<?> type) {
        return BeanDefinitionBuilder.rootBeanDefinition(type);
    }
}
