package accede.spring;

import java.time.Duration;
import java.util.List;
import java.util.Set;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.core.env.Environment;
import org.springframework.util.ClassUtils;

/**
 * The settings under {@code accede}.
 *
 * @param coordinator the coordinator's addresses, separated by commas
 * @param undoWait how long a transaction that rolls back waits until its rows are restored
 * @param strict whether a request without an XID is refused, unless its method is safe
 * @param localByDefault whether a request without an XID may write
 * @param deferAfterCommit whether after-commit listeners and synchronizations wait for the global commit
 * @param allowedStatuses the error statuses of outgoing calls that do not roll the transaction back
 * @param outsideDataSources the names of the data source beans that deliberately join no transaction
 * @param actions how the coordinator calls the actions back
 */
record AccedeProperties(
        String coordinator,
        Duration undoWait,
        boolean strict,
        @DefaultValue("true") boolean localByDefault,
        @DefaultValue("true") boolean deferAfterCommit,
        @DefaultValue Set<Integer> allowedStatuses,
        @DefaultValue Set<String> outsideDataSources,
        @DefaultValue Callbacks actions) {

    /**
     * The settings under {@code accede.actions}.
     *
     * @param url where the coordinator reaches any instance of the service, with a path for the actions alone
     * @param secret the coordinator's secret for that URL, or two during a rotation
     * @param path where the requests arrive, if a gateway changes the URL's path
     */
    record Callbacks(String url, @DefaultValue List<String> secret, String path) {
    }

    /** Post-processors need the settings before Spring can offer them as a bean. */
    static AccedeProperties of(Environment environment) {
        return Binder.get(environment).bindOrCreate("accede", AccedeProperties.class);
    }

    /** Whether there are synchronizations to defer. A service may have none of Spring's transactions. */
    boolean defers() {
        return deferAfterCommit && ClassUtils.isPresent(
                "org.springframework.transaction.TransactionManager", AccedeProperties.class.getClassLoader());
    }

    int[] allowed() {
        return allowedStatuses.stream().mapToInt(status -> status).toArray();
    }
}
