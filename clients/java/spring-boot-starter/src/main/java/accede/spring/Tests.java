package accede.spring;

import java.util.List;

/** Recognizes an application that a test starts. Existing tests have neither a proxy nor a coordinator. */
final class Tests {
    private static final List<String> FRAMEWORKS = List.of("org.junit.", "org.testng.", "org.springframework.test.");

    private Tests() {
    }

    static boolean ownThisThread() {
        return StackWalker.getInstance().walk(frames -> frames.map(StackWalker.StackFrame::getClassName)
                .anyMatch(name -> FRAMEWORKS.stream().anyMatch(name::startsWith)));
    }
}
