package accede;

/** A joined transaction while it runs. Otherwise the outer one could commit the first half of another thread's work. */
final class InnerTransaction implements PendingWork {
    private final Thread thread = Thread.currentThread();
    private final String name;

    InnerTransaction(String name) {
        this.name = name;
    }

    @Override
    public String describe() {
        return Thread.currentThread() == thread ? null
                : "the inner transaction \"" + name + "\" was still running in another thread; wait for that thread";
    }
}
