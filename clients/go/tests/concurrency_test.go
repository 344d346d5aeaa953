package tests

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"sync"
	"testing"

	"accede"
	"accede/accedepgx"
	"accede/accedesql"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
)

const allowPlainWrite = "SET LOCAL accede.xid = ''"

// A stack has several ways to insert a customer in a global transaction, and one outside.
type stack struct {
	writes []write
	plain  write
}

type write func(ctx context.Context, email string) error

func errorOf[T any](_ T, err error) error { return err }

func pgxStack(pool *pgxpool.Pool) stack {
	return stack{
		writes: []write{
			func(ctx context.Context, email string) error { return errorOf(pool.Exec(ctx, insert, email)) },
			func(ctx context.Context, email string) error {
				return errorOf(pool.CopyFrom(ctx, pgx.Identifier{"customer"}, []string{"email"}, pgx.CopyFromRows([][]any{{email}})))
			},
			func(ctx context.Context, email string) error {
				batch := &pgx.Batch{}
				batch.Queue("BEGIN")
				batch.Queue(insert, email)
				batch.Queue("COMMIT")
				return pool.SendBatch(ctx, batch).Close()
			},
		},
		plain: func(ctx context.Context, email string) error {
			return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
				return cmp.Or(errorOf(tx.Exec(ctx, allowPlainWrite)), errorOf(tx.Exec(ctx, insert, email)))
			})
		},
	}
}

func sqlStack(db *sql.DB) stack {
	exec, query := must(db.Prepare(insert)), must(db.Prepare(insert+" RETURNING id"))
	inTx := func(first string) write {
		return func(ctx context.Context, email string) error {
			tx := must(db.BeginTx(ctx, nil))
			return cmp.Or(errorOf(tx.Exec(first)), errorOf(tx.Exec(insert, email)), tx.Commit())
		}
	}
	return stack{
		writes: []write{
			func(ctx context.Context, email string) error { return errorOf(db.ExecContext(ctx, insert, email)) },
			func(ctx context.Context, email string) error {
				return db.QueryRowContext(ctx, insert+" RETURNING id", email).Scan(new(int))
			},
			func(ctx context.Context, email string) error { return errorOf(exec.ExecContext(ctx, email)) },
			func(ctx context.Context, email string) error { return query.QueryRowContext(ctx, email).Scan(new(int)) },
			inTx("SELECT 1"),
		},
		plain: inTx(allowPlainWrite),
	}
}

type customer struct {
	ID    int
	Email string
}

func (customer) TableName() string { return "customer" }

func gormStack(conn *sql.DB, config gorm.Config) stack {
	config.Logger = logger.Discard
	db := must(gorm.Open(postgres.New(postgres.Config{Conn: conn}), &config))
	create := func(db *gorm.DB, email string) error { return db.Create(&customer{Email: email}).Error }
	return stack{
		writes: []write{
			func(ctx context.Context, email string) error { return create(db.WithContext(ctx), email) },
			func(ctx context.Context, email string) error {
				return db.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
					tx.Transaction(func(tx *gorm.DB) error { return cmp.Or(create(tx, email+"-savepoint"), errSoldOut) })
					return create(tx, email)
				})
			},
		},
		plain: func(ctx context.Context, email string) error {
			return db.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
				return cmp.Or(tx.Exec(allowPlainWrite).Error, create(tx, email))
			})
		},
	}
}

// tuned makes database/sql pass connections between callers without returning them to the pool.
func tuned(db *sql.DB) *sql.DB {
	db.SetMaxOpenConns(2)
	db.SetMaxIdleConns(2)
	return db
}

func TestManyTransactionsOnTwoConnections(t *testing.T) {
	for name, open := range map[string]func(*pgxpool.Pool, *sql.DB) stack{
		"pgx":        func(pool *pgxpool.Pool, _ *sql.DB) stack { return pgxStack(pool) },
		"sql":        func(_ *pgxpool.Pool, db *sql.DB) stack { return sqlStack(db) },
		"tuned sql":  func(_ *pgxpool.Pool, db *sql.DB) stack { return sqlStack(tuned(db)) },
		"GORM":       func(_ *pgxpool.Pool, db *sql.DB) stack { return gormStack(db, gorm.Config{}) },
		"lib/pq":     func(*pgxpool.Pool, *sql.DB) stack { return sqlStack(tuned(openWrapped(t, "postgres"))) },
		"pgx driver": func(*pgxpool.Pool, *sql.DB) stack { return sqlStack(tuned(openWrapped(t, "pgx"))) },
		"wrapped twice": func(pool *pgxpool.Pool, _ *sql.DB) stack {
			db := sql.OpenDB(accedesql.Connector(stdlib.GetPoolConnector(pool)))
			db.SetMaxIdleConns(0)
			return sqlStack(db)
		},
		"GORM on lib/pq": func(*pgxpool.Pool, *sql.DB) stack {
			return gormStack(openWrapped(t, "postgres"), gorm.Config{PrepareStmt: true})
		},
		"tuned GORM": func(_ *pgxpool.Pool, db *sql.DB) stack {
			return gormStack(tuned(db), gorm.Config{SkipDefaultTransaction: true})
		},
	} {
		t.Run(name, func(t *testing.T) {
			pool := openPool(t, poolConfig(2))
			db := accedepgx.OpenDB(pool)
			defer db.Close()
			runMany(t, open(pool, db))
		})
	}
}

func runMany(t *testing.T, s stack) {
	rows := newCustomers(t)
	var kept []string
	var all sync.WaitGroup
	for n := range 18 {
		writes, outcome := s.writes, error(nil)
		run := func(work func(context.Context) error) error { return accede.Transaction(t.Context(), "many", work) }
		switch n % 3 {
		case 1:
			outcome = errSoldOut
		case 2:
			writes, run = []write{s.plain}, func(work func(context.Context) error) error { return work(t.Context()) }
		}
		name := func(i int) string { return fmt.Sprint(n, "-", i) }
		for i := range writes {
			if outcome == nil {
				kept = append(kept, name(i))
			}
		}
		all.Go(func() {
			err := run(func(ctx context.Context) error {
				for i, write := range writes {
					if err := write(ctx, rows.email(name(i))); err != nil {
						return err
					}
				}
				return outcome
			})
			if err != outcome {
				t.Errorf("request %d: got %v, want %v", n, err, outcome)
			}
		})
	}
	all.Wait()
	rows.expect(kept...)
	for _, write := range s.writes {
		refused(t, write(t.Context(), rows.email("lost")))
	}
}
