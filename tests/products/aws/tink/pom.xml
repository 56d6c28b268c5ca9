<!-- The libraries of the Java lines in docs/recipes.md. ../setup copies them into one folder. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>org.example</groupId>
  <artifactId>tink</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>com.google.crypto.tink</groupId>
      <artifactId>tink-awskms</artifactId>
      <version>2.0.0</version>
    </dependency>
  </dependencies>
</project>
