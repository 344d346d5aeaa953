/**
 * Makes a Spring Boot service take part in global transactions. {@link accede.spring.AccedeAutoConfiguration} lists
 * what is hooked, and {@link accede.spring.GlobalTransaction} begins a transaction.
 */
package accede.spring;
