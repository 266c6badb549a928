import static io.grpc.Metadata.ASCII_STRING_MARSHALLER;

import dev.openfeature.contrib.providers.flagd.FlagdOptions;
import dev.openfeature.contrib.providers.flagd.FlagdProvider;
import dev.openfeature.sdk.ImmutableContext;
import dev.openfeature.sdk.OpenFeatureAPI;
import io.grpc.Metadata;
import io.grpc.stub.MetadataUtils;
import java.util.List;
import java.util.Scanner;

/** Evaluates a flag for each line "FLAG USER" of the input. The provider reads the variables FLAGD_*. */
final class Flags {
    public static void main(String[] arguments) {
        // The resolver rpc does not send the provider's selector. Both resolvers send these headers.
        var headers = new Metadata();
        headers.put(Metadata.Key.of("x-api-key", ASCII_STRING_MARSHALLER), System.getenv("API_TOKEN"));
        headers.put(Metadata.Key.of("flagd-selector", ASCII_STRING_MARSHALLER), "flagSetId=shop");
        var options = FlagdOptions.builder()
                // The default of 500 ms can be too short for the first connection of a new JVM.
                .deadline(Integer.parseInt(System.getenv().getOrDefault("FLAGD_DEADLINE_MS", "5000")))
                .clientInterceptors(List.of(MetadataUtils.newAttachHeadersInterceptor(headers)))
                .build();

        var api = OpenFeatureAPI.getInstance();
        try (var input = new Scanner(System.in)) {
            api.setProviderAndWait(new FlagdProvider(options));
            var client = api.getClient();
            while (input.hasNext()) {
                String flag = input.next();
                String user = input.next();
                // After an error, the value is the default: false.
                var found = client.getBooleanDetails(flag, false, new ImmutableContext(user));
                if (found.getErrorCode() != null) {
                    System.err.println(found.getErrorCode() + ": " + found.getErrorMessage());
                }
                System.out.printf("%s for %s: %b (%s)%n", flag, user, found.getValue(), found.getReason());
            }
        } finally {
            api.shutdown();
        }
    }
}
