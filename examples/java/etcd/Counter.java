import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.common.exception.CompactedException;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;
import io.etcd.jetcd.watch.WatchResponse;
import java.io.File;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;

/** Raises a counter under a lock, and watches it. Its argument is the key of the counter. */
final class Counter {
    private static final long LEASE_SECONDS = 60;

    /** Where the watch goes on. 0 stands for the present. */
    private static volatile long nextRevision;

    public static void main(String[] arguments) throws Exception {
        if (arguments.length != 1) {
            throw new IllegalArgumentException("expected one argument: the key of the counter");
        }
        var key = bytes(arguments[0]);
        var client = Client.builder()
                .endpoints(System.getenv("ETCD_ENDPOINTS").split(","))
                .user(bytes(System.getenv("ETCD_USER")))
                .password(bytes(System.getenv("API_TOKEN")))
                .sslContext(tls -> tls.trustManager(new File(System.getenv("CA_FILE"))))
                .build();

        watch(client, key);
        while (true) {
            try {
                count(client, key);
            } catch (ExecutionException | IllegalStateException error) {
                // A write that fails may have happened, so each attempt reads the counter again.
                System.err.println("starting again: " + error.getMessage());
                Thread.sleep(1000);
            }
        }
    }

    /** The client resumes a watch by itself after most errors, but not after "channel closed". */
    private static void watch(Client client, ByteSequence key) {
        var option = WatchOption.builder().withRevision(nextRevision).build();
        var ended = new CompletableFuture<Void>();
        client.getWatchClient().watch(key, option, Counter::print, Counter::warn, () -> ended.complete(null));
        ended.thenRunAsync(() -> watch(client, key), CompletableFuture.delayedExecutor(1, TimeUnit.SECONDS));
    }

    private static void warn(Throwable error) {
        System.err.println("the watch has failed: " + error.getMessage());
        if (error instanceof CompactedException) {
            System.exit(1); // Changes are missing.
        }
    }

    private static void print(WatchResponse response) {
        for (var event : response.getEvents()) {
            var entry = event.getKeyValue();
            System.out.println("saw " + entry.getValue() + " in version " + entry.getVersion());
            nextRevision = entry.getModRevision() + 1;
        }
    }

    /** Counts until a call fails. If the program dies, its lock ends with the lease. */
    private static void count(Client client, ByteSequence key)
            throws ExecutionException, InterruptedException {
        var leases = client.getLeaseClient();
        long lease = leases.grant(LEASE_SECONDS).get().getID();
        // If the renewals fail for too long, the next call with the lease fails.
        var renewals = leases.keepAlive(lease, Observers.observer(renewed -> {}));
        try (renewals) {
            while (true) {
                increment(client, lease, key);
                Thread.sleep(200);
            }
        } finally {
            leases.revoke(lease).get();
        }
    }

    private static void increment(Client client, long lease, ByteSequence key)
            throws ExecutionException, InterruptedException {
        var lock = client.getLockClient().lock(key.concat(bytes("-lock")), lease).get().getKey();
        var found = client.getKVClient().get(key).get().getKvs();
        long next = found.isEmpty() ? 1 : Long.parseLong(found.get(0).getValue().toString()) + 1;
        // The lock can expire at any time, so the write checks it.
        var done = client.getKVClient().txn()
                .If(new Cmp(lock, Cmp.Op.GREATER, CmpTarget.version(0)))
                .Then(Op.put(key, bytes(Long.toString(next)), PutOption.DEFAULT))
                .commit();
        if (!done.get().isSucceeded()) {
            throw new IllegalStateException("the lock is lost");
        }
        System.out.println("wrote " + next);
        client.getLockClient().unlock(lock).get();
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }
}
