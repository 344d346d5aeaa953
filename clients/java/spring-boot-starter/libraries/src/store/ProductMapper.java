package store;

import com.baomidou.mybatisplus.core.mapper.BaseMapper;
import java.util.List;
import org.apache.ibatis.annotations.Insert;
import org.apache.ibatis.annotations.Mapper;
import org.apache.ibatis.annotations.Options;
import org.apache.ibatis.annotations.SelectKey;
import org.apache.ibatis.annotations.Update;

/** Inherits the statements of MyBatis-Plus, and declares some in plain MyBatis. */
@Mapper
public interface ProductMapper extends BaseMapper<Product> {
    /** Gets the key from the driver. */
    @Insert("INSERT INTO product (name) VALUES (#{name})")
    @Options(useGeneratedKeys = true, keyProperty = "id")
    void add(Product product);

    /** Gets the key from a query. */
    @Insert("INSERT INTO product (name) VALUES (#{name})")
    @SelectKey(statement = "SELECT LAST_INSERT_ID()", keyProperty = "id", before = false, resultType = Long.class)
    void addAndSelectKey(Product product);

    /** Inserts all rows with one statement. */
    @Insert("<script>INSERT INTO product (name) VALUES"
            + " <foreach collection='list' item='it' separator=','>(#{it.name})</foreach></script>")
    @Options(useGeneratedKeys = true, keyProperty = "id")
    void addAll(List<Product> list);

    /** Changes one row. */
    @Update("UPDATE product SET name = #{name} WHERE id = #{id}")
    void rename(long id, String name);
}
