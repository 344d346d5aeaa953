package store;

import com.baomidou.mybatisplus.annotation.IdType;
import com.baomidou.mybatisplus.annotation.TableId;

/** A row whose key the database generates. */
public final class Product {
    @TableId(type = IdType.AUTO)
    public Long id;
    public String name;

    /** Makes a product that is not yet saved. */
    public static Product named(String name) {
        var product = new Product();
        product.name = name;
        return product;
    }
}
