package store;

import accede.Action;
import accede.spring.GlobalTransaction;
import com.baomidou.dynamic.datasource.annotation.DS;
import com.baomidou.dynamic.datasource.annotation.DSTransactional;
import com.baomidou.dynamic.datasource.tx.DsPropagation;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.builder.SpringApplicationBuilder;

/** The application of these tests. Each method runs an action under the libraries' annotations. */
@SpringBootApplication(proxyBeanMethods = false)
public class Store {
    /** Returns a builder with the settings that all tests share. */
    public static SpringApplicationBuilder builder(String... properties) {
        return new SpringApplicationBuilder(Store.class).web(WebApplicationType.NONE).properties(properties)
                .properties("spring.main.banner-mode=off", "mybatis-plus.global-config.banner=false",
                        "logging.level.root=off");
    }

    /** Chooses a member of the router. */
    @DS("#member")
    public void on(String member, Action<Exception> action) throws Exception {
        action.run();
    }

    /** Commits all members' connections at its end. */
    @DSTransactional
    public void locally(Action<Exception> action) throws Exception {
        action.run();
    }

    /** Sets a savepoint on each of them. */
    @DSTransactional(propagation = DsPropagation.NESTED)
    public void nested(Action<Exception> action) throws Exception {
        action.run();
    }

    /** Has both annotations. */
    @GlobalTransaction
    @DSTransactional
    public void globally(Action<Exception> action) throws Exception {
        action.run();
    }
}
