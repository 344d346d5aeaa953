import accede.XidFilter;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.Filter;
import jakarta.servlet.Servlet;
import java.io.IOException;
import java.net.URI;
import java.nio.file.Files;
import java.util.EnumSet;
import java.util.Map;
import java.util.logging.Logger;
import org.apache.catalina.LifecycleException;
import org.apache.catalina.startup.Tomcat;
import org.apache.tomcat.util.descriptor.web.ErrorPage;

/** A Tomcat that serves one servlet under /any, /strict, /unfiltered and /once, which has no ASYNC filter. */
final class Container {
    private static final Logger TOMCAT_LOG = Logger.getLogger("org.apache");

    private final Tomcat tomcat = new Tomcat();

    Container(Servlet servlet, int threads) {
        this(servlet, threads, new XidFilter());
    }

    Container(Servlet servlet, int threads, Filter any) {
        TOMCAT_LOG.setUseParentHandlers(false);
        try {
            tomcat.setBaseDir(Files.createTempDirectory("tomcat").toString());
            tomcat.setPort(0);
            tomcat.getConnector().setProperty("address", "127.0.0.1");
            tomcat.getConnector().setProperty("maxThreads", String.valueOf(threads));
            var context = tomcat.addContext("", null);
            var page = new ErrorPage();
            page.setErrorCode(410);
            page.setLocation("/strict/write");
            context.addErrorPage(page);
            context.addServletContainerInitializer((classes, servlets) -> {
                var service = servlets.addServlet("service", servlet);
                service.setAsyncSupported(true);
                service.addMapping("/any/*", "/strict/*", "/unfiltered/*", "/once/*");
                var once = servlets.addFilter("once", new XidFilter());
                once.setAsyncSupported(true);
                once.addMappingForUrlPatterns(EnumSet.of(DispatcherType.REQUEST), true, "/once/*");
                Map.of("any", any, "strict", XidFilter.strict().localByDefault()).forEach((path, each) -> {
                    var filter = servlets.addFilter(path, each);
                    filter.setAsyncSupported(true);
                    filter.addMappingForUrlPatterns(EnumSet.allOf(DispatcherType.class), true, "/" + path + "/*");
                });
            }, null);
            tomcat.start();
        } catch (IOException | LifecycleException error) {
            throw new IllegalStateException(error);
        }
    }

    URI url(String path) {
        return URI.create("http://127.0.0.1:" + tomcat.getConnector().getLocalPort() + path);
    }

    void stop() throws LifecycleException {
        tomcat.stop();
        tomcat.destroy();
    }
}
