<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>accede</groupId><artifactId>orders-druid</artifactId><version>1</version>
  <dependencies>
    <!-- Replaces the version that Seata 2.6.0 brings, which reads its keyword files again for every statement.
         That took most of the services' CPU, and is not Seata's fault. -->
    <dependency><groupId>com.alibaba</groupId><artifactId>druid</artifactId><version>1.2.20</version></dependency>
  </dependencies>
</project>
