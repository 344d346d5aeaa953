package database

import (
	"errors"
	"maps"
	"slices"
	"sync"
)

// Pool is a hooked pool.
type Pool struct {
	DB       DB          // nil if the application has made the pool itself
	IsClosed func() bool // nil if it is unregistered when it closes
}

var hooked = struct {
	sync.Mutex
	pools map[*Pool]struct{}
}{pools: map[*Pool]struct{}{}}

var errNoDefault = errors.New("cannot tell which database is to keep the result of its key, because the process " +
	"does not have exactly one pool from accedepgx.NewPool or accedesql.Open; pass WithDatabase, or pass " +
	"WithoutDatabase if the coordinator's memory of ten minutes is enough")

// Register adds a pool, which must not change afterwards.
func Register(pool *Pool) {
	hooked.Lock()
	defer hooked.Unlock()
	hooked.pools[pool] = struct{}{}
}

// Unregister removes a pool that has closed.
func Unregister(pool *Pool) {
	hooked.Lock()
	defer hooked.Unlock()
	delete(hooked.pools, pool)
}

// Default returns the process's only pool.
func Default() (DB, error) {
	hooked.Lock()
	pools := slices.Collect(maps.Keys(hooked.pools))
	hooked.Unlock()
	if len(pools) > 1 {
		pools = slices.DeleteFunc(pools, func(pool *Pool) bool {
			isClosed := pool.IsClosed != nil && pool.IsClosed()
			if isClosed {
				Unregister(pool)
			}
			return isClosed
		})
	}
	if len(pools) != 1 || pools[0].DB == nil {
		return nil, errNoDefault
	}
	return pools[0].DB, nil
}
