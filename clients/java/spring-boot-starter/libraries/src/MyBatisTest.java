import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.Action;
import accede.XidContext;
import com.baomidou.mybatisplus.core.conditions.update.UpdateWrapper;
import java.util.List;
import java.util.stream.Stream;
import org.apache.ibatis.session.ExecutorType;
import org.apache.ibatis.session.SqlSessionFactory;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.mybatis.spring.SqlSessionTemplate;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.transaction.support.TransactionTemplate;
import store.Product;
import store.ProductMapper;
import store.Products;
import store.Store;

class MyBatisTest {
    private static ConfigurableApplicationContext start(Items.Driver driver) {
        ProductTable.empty();
        ProductTable.DIRECT.update("INSERT INTO product VALUES (1, 'one'), (2, 'two'), (3, 'three'), (4, 'four')");
        return Store.builder("spring.datasource.dynamic.enabled=false",
                "spring.datasource.url=" + driver.url(Items.PROXY)).run();
    }

    private static List<Product> products(String... names) {
        return Stream.of(names).map(Product::named).toList();
    }

    private static Product product(long id, String name) {
        var product = Product.named(name);
        product.id = id;
        return product;
    }

    private static void assertKeys(ProductMapper mapper, List<Product> saved) {
        saved.forEach(product -> assertEquals(product.name, mapper.selectById(product.id).name));
    }

    private static void assertRollsBackAndCommits(String names, Action<Exception> change) throws Exception {
        var before = ProductTable.DIRECT.queryForList("SELECT * FROM product ORDER BY id");
        Support.rollBack(change);
        assertEquals(before, ProductTable.DIRECT.queryForList("SELECT * FROM product ORDER BY id"));
        Support.ACCEDE.transaction("change", change);
        ProductTable.expect(names);
    }

    @ParameterizedTest
    @EnumSource
    void mappersGetTheirKeysAndRollBackWithEachExecutor(Items.Driver driver) throws Exception {
        try (var app = start(driver)) {
            var sessions = app.getBean(SqlSessionFactory.class);
            for (ExecutorType executor : ExecutorType.values()) {
                var mapper = new SqlSessionTemplate(sessions, executor).getMapper(ProductMapper.class);
                Action<Exception> change = () -> {
                    List<Product> added = products("a", "b", "c", "d", "e");
                    app.getBean(TransactionTemplate.class).executeWithoutResult(local -> {
                        mapper.delete(new UpdateWrapper<Product>().gt("id", 4));
                        mapper.add(added.get(0));
                        mapper.add(added.get(1));
                        mapper.addAndSelectKey(added.get(2));
                        // MyBatis cannot assign the keys of a list in a batch.
                        if (executor == ExecutorType.BATCH) {
                            added.subList(3, 5).forEach(mapper::add);
                        } else {
                            mapper.addAll(added.subList(3, 5));
                        }
                        Stream.of(1, 2, 3, 4).forEach(id -> mapper.rename(id, "x"));
                    });
                    // MariaDB Connector/J returns only the first key of a statement, also without the proxy.
                    assertKeys(mapper, driver.name().startsWith("MYSQL") ? added : added.subList(0, 4));
                };
                assertRollsBackAndCommits("a b c d e x x x x", change);
            }
        }
    }

    @Test
    void enclosingTransactionCannotFlushTheBatchOfARolledBackOne() {
        try (var app = start(Items.Driver.MYSQL)) {
            var mapper = new SqlSessionTemplate(app.getBean(SqlSessionFactory.class), ExecutorType.BATCH)
                    .getMapper(ProductMapper.class);
            var enclosing = app.getBean(TransactionTemplate.class);
            Support.assertSqlState("0A000", () -> XidContext.local(() -> enclosing.executeWithoutResult(
                    local -> Support.rollBack(() -> mapper.add(Product.named("undone"))))));
            ProductTable.expect("four one three two");
        }
    }

    @ParameterizedTest
    @EnumSource
    void servicesSaveBatchesAndRollBack(Items.Driver driver) throws Exception {
        try (var app = start(driver)) {
            var products = app.getBean(Products.class);
            assertRollsBackAndCommits("a b c d e f g h w x y z", () -> {
                List<Product> added = products("a", "b", "c", "d", "e", "f", "g");
                products.save(added.get(0));
                products.saveBatch(added.subList(1, 5));
                products.getBaseMapper().insert(added.subList(5, 7));
                assertKeys(products.getBaseMapper(), added);
                // With more than three, Connector/J sends the updates as one text.
                products.updateBatchById(List.of(product(1, "w"), product(2, "x"), product(3, "y"), product(4, "?")));
                products.saveOrUpdateBatch(List.of(product(4, "z"), Product.named("h")));
            });
            assertRollsBackAndCommits("sold sold", () -> {
                products.removeByIds(List.of(1, 2));
                products.update().set("name", "sold").le("id", 4).update();
                products.remove(new UpdateWrapper<Product>().gt("id", 4));
            });
        }
    }
}
