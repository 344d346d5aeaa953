<!-- Only lists the jars that ./test needs. Most applications that use these libraries are on Spring Boot 3. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>org.springframework.boot</groupId><artifactId>spring-boot-starter-parent</artifactId><version>3.5.16</version>
    <relativePath/>
  </parent>
  <groupId>accede</groupId><artifactId>accede-spring-boot-starter-libraries</artifactId><version>1</version>
  <properties>
    <shardingsphere.version>5.5.3</shardingsphere.version>
    <!-- ShardingSphere needs a later version than this Spring Boot chooses. -->
    <commons-lang3.version>3.21.0</commons-lang3.version>
  </properties>
  <dependencies>
    <dependency><groupId>com.alibaba</groupId><artifactId>druid</artifactId><version>1.2.28</version></dependency>
    <dependency><groupId>com.baomidou</groupId><artifactId>dynamic-datasource-spring-boot3-starter</artifactId><version>4.6.0</version></dependency>
    <dependency><groupId>com.baomidou</groupId><artifactId>mybatis-plus-spring-boot3-starter</artifactId><version>3.5.19</version></dependency>
    <dependency><groupId>com.h2database</groupId><artifactId>h2</artifactId></dependency>
    <dependency><groupId>com.mysql</groupId><artifactId>mysql-connector-j</artifactId></dependency>
    <dependency><groupId>org.apache.shardingsphere</groupId><artifactId>shardingsphere-authority-simple</artifactId><version>${shardingsphere.version}</version></dependency>
    <dependency><groupId>org.apache.shardingsphere</groupId><artifactId>shardingsphere-infra-data-source-pool-hikari</artifactId><version>${shardingsphere.version}</version></dependency>
    <dependency><groupId>org.apache.shardingsphere</groupId><artifactId>shardingsphere-infra-url-absolutepath</artifactId><version>${shardingsphere.version}</version></dependency>
    <dependency><groupId>org.apache.shardingsphere</groupId><artifactId>shardingsphere-jdbc</artifactId><version>${shardingsphere.version}</version></dependency>
    <dependency><groupId>org.apache.shardingsphere</groupId><artifactId>shardingsphere-jdbc-dialect-mysql</artifactId><version>${shardingsphere.version}</version></dependency>
    <dependency><groupId>org.apache.shardingsphere</groupId><artifactId>shardingsphere-parser-sql-engine-mysql</artifactId><version>${shardingsphere.version}</version></dependency>
    <dependency><groupId>org.apache.shardingsphere</groupId><artifactId>shardingsphere-standalone-mode-repository-memory</artifactId><version>${shardingsphere.version}</version></dependency>
    <dependency><groupId>org.junit.platform</groupId><artifactId>junit-platform-console-standalone</artifactId><version>6.1.3</version></dependency>
    <dependency><groupId>org.mariadb.jdbc</groupId><artifactId>mariadb-java-client</artifactId></dependency>
    <dependency><groupId>org.postgresql</groupId><artifactId>postgresql</artifactId></dependency>
  </dependencies>
</project>
