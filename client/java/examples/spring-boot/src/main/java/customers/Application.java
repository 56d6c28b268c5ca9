package customers;

import claviger.ClavigerClient;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;

@SpringBootApplication
public class Application {
  public static void main(String[] args) {
    SpringApplication.run(Application.class, args);
  }

  /** All threads share this client, and Spring closes it. */
  @Bean
  ClavigerClient claviger() {
    return ClavigerClient.fromEnvironment();
  }
}
