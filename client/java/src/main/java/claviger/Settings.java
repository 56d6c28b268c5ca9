package claviger;

import io.grpc.ClientInterceptor;
import java.time.Duration;
import java.util.List;

/** What all connections of a client share. {@code token} and {@code domain} may be null. */
record Settings(Reloading<Credentials> credentials, Reloading<String> token, String domain, Duration timeout, List<ClientInterceptor> interceptors) {}
