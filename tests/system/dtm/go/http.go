package main

import (
	"database/sql"
	"encoding/json"
	"io"
	"net"
	"net/http"

	"github.com/dtm-labs/client/dtmcli"
	"github.com/dtm-labs/client/workflow"
	"github.com/go-resty/resty/v2"
)

type overHTTP struct{ coordinator, own string }

// The SDK sends a bare text without its quotes in some calls, and with them in others.
type payload struct {
	Step string `json:"step"`
}

func newHTTP(coordinator, own string) overHTTP {
	by := overHTTP{"http://" + coordinator + "/api/dtmsvr", "http://" + own}
	workflow.InitHTTP(by.coordinator, by.own+"/resume")
	return by
}

func (overHTTP) serve(listener net.Listener) error {
	return http.Serve(listener, http.HandlerFunc(func(answer http.ResponseWriter, request *http.Request) {
		query, body := request.URL.Query(), must(io.ReadAll(request.Body))
		var given payload
		// Check-backs and the second phase of XA have no body.
		_ = json.Unmarshal(body, &given)
		var err error
		switch request.URL.Path {
		case "/branch":
			err = branch(must(dtmcli.BarrierFromQuery(query)), given.Step)
		case "/check":
			err = must(dtmcli.BarrierFromQuery(query)).QueryPrepared(db)
		case "/resume":
			err = workflow.ExecuteByQS(query, body)
		case "/xa":
			if err = dtmcli.ErrOngoing; !held.Load() || query.Get("op") == "action" {
				err = dtmcli.XaLocalTransaction(query, database, func(db *sql.DB, _ *dtmcli.Xa) error {
					return note(db, "action", given.Step)
				})
			}
		}
		status, result := dtmcli.Result2HttpJSON(err)
		answer.WriteHeader(status)
		_ = json.NewEncoder(answer).Encode(result)
	}))
}

func (by overHTTP) saga(gid string, steps []string) error {
	saga := dtmcli.NewSaga(by.coordinator, gid)
	saga.WaitResult = !held.Load()
	for _, step := range steps {
		saga.Add(by.own+"/branch", by.own+"/branch", payload{step})
	}
	return saga.Submit()
}

func (by overHTTP) tcc(gid string, steps []string) error {
	return dtmcli.TccGlobalTransaction(by.coordinator, gid, func(tcc *dtmcli.Tcc) (*resty.Response, error) {
		return nil, each(steps, func(step string) error {
			url := by.own + "/branch"
			_, err := tcc.CallBranch(payload{step}, url, url, url)
			return err
		})
	})
}

func (by overHTTP) xa(gid string, steps []string) error {
	return dtmcli.XaGlobalTransaction(by.coordinator, gid, func(xa *dtmcli.Xa) (*resty.Response, error) {
		return nil, each(steps, func(step string) error {
			_, err := xa.CallBranch(payload{step}, by.own+"/xa")
			return err
		})
	})
}

func (by overHTTP) message(gid string, steps []string, local func(*dtmcli.BranchBarrier) error) error {
	message := dtmcli.NewMsg(by.coordinator, gid)
	message.TimeoutToFail = checkBackSeconds
	for _, step := range steps {
		message.Add(by.own+"/branch", payload{step})
	}
	return message.DoAndSubmit(by.own+"/check", local)
}
