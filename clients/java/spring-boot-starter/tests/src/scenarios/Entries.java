package scenarios;

import org.springframework.data.jpa.repository.JpaRepository;

interface Entries extends JpaRepository<Entry, String> {
    long countById(String id);
}
