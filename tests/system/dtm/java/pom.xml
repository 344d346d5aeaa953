<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>accede</groupId><artifactId>dtm-service</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>io.github.dtm-labs</groupId><artifactId>dtmcli-java</artifactId><version>2.1.4</version></dependency>
    <dependency><groupId>mysql</groupId><artifactId>mysql-connector-java</artifactId><version>5.1.49</version></dependency>
  </dependencies>
</project>
