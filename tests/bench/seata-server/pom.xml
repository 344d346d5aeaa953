<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>accede</groupId><artifactId>seata-server</artifactId><version>1</version>
  <dependencies>
    <dependency>
      <groupId>io.seata</groupId><artifactId>seata-server</artifactId><version>2.0.0</version>
      <!-- This would take the place of its own logging. -->
      <exclusions><exclusion><groupId>org.slf4j</groupId><artifactId>slf4j-log4j12</artifactId></exclusion></exclusions>
    </dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-api</artifactId><version>1.7.36</version></dependency>
  </dependencies>
</project>
