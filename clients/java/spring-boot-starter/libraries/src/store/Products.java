package store;

import com.baomidou.mybatisplus.spring.service.impl.ServiceImpl;
import org.springframework.stereotype.Service;

/** Has {@code saveBatch} and the other methods of a service in MyBatis-Plus. */
@Service
public class Products extends ServiceImpl<ProductMapper, Product> {
}
