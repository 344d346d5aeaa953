package main

import (
	"database/sql"
	"net"

	"github.com/dtm-labs/client/dtmcli"
	"github.com/dtm-labs/client/dtmgrpc"
	"github.com/dtm-labs/client/workflow"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

const servicePath = "/test.Service/"

type overGrpc struct {
	coordinator, own string
	server           *grpc.Server
}

func newGrpc(coordinator, own string) overGrpc {
	server := grpc.NewServer(grpc.UnknownServiceHandler(handle))
	workflow.InitGrpc(coordinator, own, server)
	return overGrpc{coordinator, own + servicePath, server}
}

// All methods take a text and return nothing, so that no code has to be generated.
func handle(_ any, stream grpc.ServerStream) (err error) {
	var step wrapperspb.StringValue
	if err = stream.RecvMsg(&step); err != nil {
		return err
	}
	barrier := must(dtmgrpc.BarrierFromGrpc(stream.Context()))
	switch method, _ := grpc.MethodFromServerStream(stream); method {
	case "/test.Service/Branch":
		err = branch(barrier, step.Value)
	case "/test.Service/Check":
		err = barrier.QueryPrepared(db)
	case "/test.Service/Xa":
		if err = dtmcli.ErrOngoing; !held.Load() || barrier.Op == "action" {
			err = dtmgrpc.XaLocalTransaction(stream.Context(), database, func(db *sql.DB, _ *dtmgrpc.XaGrpc) error {
				return note(db, "action", step.Value)
			})
		}
	}
	if err != nil {
		return dtmgrpc.DtmError2GrpcError(err)
	}
	return stream.SendMsg(&emptypb.Empty{})
}

func (by overGrpc) serve(listener net.Listener) error {
	return by.server.Serve(listener)
}

func (by overGrpc) saga(gid string, steps []string) error {
	saga := dtmgrpc.NewSagaGrpc(by.coordinator, gid)
	saga.WaitResult = !held.Load()
	for _, step := range steps {
		saga.Add(by.own+"Branch", by.own+"Branch", wrapperspb.String(step))
	}
	return saga.Submit()
}

func (by overGrpc) tcc(gid string, steps []string) error {
	return dtmgrpc.TccGlobalTransaction(by.coordinator, gid, func(tcc *dtmgrpc.TccGrpc) error {
		return each(steps, func(step string) error {
			url := by.own + "Branch"
			return tcc.CallBranch(wrapperspb.String(step), url, url, url, &emptypb.Empty{})
		})
	})
}

func (by overGrpc) xa(gid string, steps []string) error {
	return dtmgrpc.XaGlobalTransaction(by.coordinator, gid, func(xa *dtmgrpc.XaGrpc) error {
		return each(steps, func(step string) error {
			return xa.CallBranch(wrapperspb.String(step), by.own+"Xa", &emptypb.Empty{})
		})
	})
}

func (by overGrpc) message(gid string, steps []string, local func(*dtmcli.BranchBarrier) error) error {
	message := dtmgrpc.NewMsgGrpc(by.coordinator, gid)
	message.TimeoutToFail = checkBackSeconds
	for _, step := range steps {
		message.Add(by.own+"Branch", wrapperspb.String(step))
	}
	return message.DoAndSubmit(by.own+"Check", local)
}
