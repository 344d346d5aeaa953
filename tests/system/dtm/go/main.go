// The Go version of the service in ../README.md. A fourth argument selects http, grpc, go-zero or
// kratos. For a framework, the addresses of etcd follow.
package main

import (
	"bufio"
	"database/sql"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/dtm-labs/client/dtmcli"
	"github.com/dtm-labs/client/dtmcli/dtmimp"
	"github.com/dtm-labs/client/workflow"
	"github.com/dtm-labs/logger"
	_ "github.com/go-sql-driver/mysql"
	_ "github.com/lib/pq"
)

// What differs between HTTP and gRPC.
type protocol interface {
	serve(listener net.Listener) error
	saga(gid string, steps []string) error
	tcc(gid string, steps []string) error
	xa(gid string, steps []string) error
	message(gid string, steps []string, local func(*dtmcli.BranchBarrier) error) error
}

const checkBackSeconds = 3

var (
	database     dtmcli.DBConf
	db           *sql.DB
	held, mayDie atomic.Bool
	answered     sync.Map
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// Until one fails.
func each(steps []string, call func(string) error) error {
	for _, step := range steps {
		if err := call(step); err != nil {
			return err
		}
	}
	return nil
}

func note(in dtmcli.DB, op, step string) error {
	if step == "refuse" && (op == "action" || op == "try" || op == "msg") {
		return fmt.Errorf("sold out: %w", dtmcli.ErrFailure)
	}
	_, err := dtmimp.DBExec(database.Driver, in, "INSERT INTO note (what) VALUES (?)", op+" "+step)
	return err
}

func branch(barrier *dtmcli.BranchBarrier, step string) error {
	byCoordinator := barrier.Op != "try"
	if byCoordinator && held.Load() {
		return dtmcli.ErrOngoing
	}
	err := barrier.CallWithDB(db, func(tx *sql.Tx) error { return note(tx, barrier.Op, step) })
	if _, again := answered.LoadOrStore(barrier.String(), true); step == "lost" && byCoordinator && !again {
		return errors.New("the answer is lost")
	}
	return err
}

func local(step string) func(*dtmcli.BranchBarrier) error {
	return func(barrier *dtmcli.BranchBarrier) error {
		err := barrier.CallWithDB(db, func(tx *sql.Tx) error {
			if step == "die-before" {
				os.Exit(0)
			}
			return note(tx, "msg", step)
		})
		if step == "die-after" {
			os.Exit(0)
		}
		return err
	}
}

// Without the barrier: only the progress that the coordinator keeps saves a step from being done twice.
func flow(wf *workflow.Workflow, input []byte) ([]byte, error) {
	var results []byte
	for step := range strings.FieldsSeq(string(input)) {
		if step == "die" && mayDie.Load() {
			os.Exit(0)
		}
		wf.NewBranch().OnRollback(func(*dtmcli.BranchBarrier) error { return note(db, "rollback", step) })
		result, err := wf.Do(func(*dtmcli.BranchBarrier) ([]byte, error) {
			return []byte(strings.ToUpper(step)), note(db, "action", step)
		})
		if err != nil {
			return nil, err
		}
		results = append(results, result...)
	}
	return results, nil
}

func obey(by protocol, words []string) (result []byte, err error) {
	switch words[0] {
	case "hold":
		held.Store(true)
	case "saga":
		err = by.saga(words[1], words[2:])
	case "tcc":
		err = by.tcc(words[1], words[2:])
	case "xa":
		err = by.xa(words[1], words[2:])
	case "msg":
		err = by.message(words[1], words[3:], local(words[2]))
	case "workflow":
		mayDie.Store(true)
		defer mayDie.Store(false)
		return workflow.Execute2("flow", words[1], []byte(strings.Join(words[2:], " ")))
	}
	return nil, err
}

func main() {
	logger.InitLog("fatal")
	coordinator, own, place := os.Args[1], os.Args[2], must(url.Parse(os.Args[3]))
	database = dtmcli.DBConf{
		Driver: place.Scheme, Host: place.Hostname(), Port: must(strconv.ParseInt(place.Port(), 10, 32)),
		// The SDK leaves an empty password unquoted, which PostgreSQL's driver misreads.
		User: place.User.Username(), Password: map[string]string{"postgres": "none"}[place.Scheme],
		Db: place.Path[1:], Schema: "public",
	}
	db = must(dtmimp.PooledDB(database))
	dtmcli.SetCurrentDBType(database.Driver)
	dtmcli.SetBarrierTableName("barrier")
	must(0, workflow.Register2("flow", flow))

	var by protocol
	switch os.Args[4] {
	case "grpc":
		by = newGrpc(coordinator, own)
	case "go-zero":
		by = newGoZero(coordinator, own, os.Args[5:])
	case "kratos":
		by = newKratos(coordinator, os.Args[5:])
	default:
		by = newHTTP(coordinator, own)
	}
	listener := must(net.Listen("tcp", own))
	go func() { panic(by.serve(listener)) }()
	fmt.Println("> ok")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if result, err := obey(by, strings.Fields(lines.Text())); err == nil {
			fmt.Println("> ok", string(result))
		} else {
			fmt.Printf("> error %q\n", err)
		}
	}
}
