/**
 * Runs global transactions and carries them between services.
 *
 * <p>{@link accede.Accede} begins and ends a transaction, and {@link accede.XidContext} holds its XID for the
 * current thread. {@link accede.XidHttpClient} adds the XID to outgoing requests, {@link accede.XidFilter} reads it
 * from incoming ones, and {@link accede.XidDataSource} passes it to {@code accede proxy}, which records how to undo
 * each write. {@link accede.XidClientInterceptor} and {@link accede.XidServerInterceptor} do the same for gRPC.
 *
 * <p>{@link accede.Messages} sends and receives reliable messages in local transactions.
 */
package accede;
