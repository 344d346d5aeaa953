package office;

import feign.ResponseInterceptor;
import jakarta.jms.ConnectionFactory;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.openfeign.EnableFeignClients;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jms.annotation.EnableJms;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.jms.config.DefaultJmsListenerContainerFactory;

/** An application with Sentinel, a message listener and Actuator. */
@SpringBootApplication(proxyBeanMethods = false, excludeName = {
    "com.alibaba.cloud.sentinel.SentinelWebAutoConfiguration",
    "com.alibaba.cloud.sentinel.SentinelWebFluxAutoConfiguration",
    "com.alibaba.cloud.sentinel.custom.SentinelAutoConfiguration",
    "com.alibaba.cloud.sentinel.endpoint.SentinelEndpointAutoConfiguration"})
@EnableFeignClients
@EnableJms
public class Office {
    @Autowired
    private JdbcTemplate jdbc;

    @Bean
    static ConnectionFactory broker() {
        return new ActiveMQConnectionFactory("vm://office?broker.persistent=false&broker.useJmx=false");
    }

    @Bean
    static DefaultJmsListenerContainerFactory jmsListenerContainerFactory(ConnectionFactory broker) {
        var factory = new DefaultJmsListenerContainerFactory();
        factory.setConnectionFactory(broker);
        return factory;
    }

    /** Stands for the check of an envelope such as {@code {"code": 500}}. */
    @Bean
    static ResponseInterceptor envelopes() {
        return (call, chain) -> {
            if (call.response().status() == 203) {
                throw new IllegalArgumentException("declined");
            }
            return chain.next(call);
        };
    }

    /** Adds a customer. */
    @JmsListener(destination = "customers")
    public String register(String email) {
        jdbc.update("INSERT INTO customer (email) VALUES (?)", email);
        return "registered";
    }
}
