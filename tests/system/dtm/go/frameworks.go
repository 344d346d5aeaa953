package main

import (
	"context"
	"encoding/json"
	"net"
	"strings"

	"github.com/dtm-labs/dtmdriver"
	"github.com/go-kratos/kratos/v2"
	"github.com/go-kratos/kratos/v2/registry"
	kratosgrpc "github.com/go-kratos/kratos/v2/transport/grpc"
	"github.com/go-kratos/kratos/v2/transport/grpc/resolver/discovery"
	"github.com/zeromicro/go-zero/core/discov"
	zeroresolver "github.com/zeromicro/go-zero/zrpc/resolver"
	etcd "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver"
)

// driver lets DTM's SDK call a branch by its service's name. The framework resolves the name.
type driver struct{}

func (driver) GetName() string                      { return "framework" }
func (driver) RegisterAddrResolver()                {}
func (driver) RegisterService(string, string) error { return nil }

func (driver) ParseServerMethod(url string) (string, string, error) {
	target, method, _ := strings.Cut(url, servicePath)
	return target, servicePath + method, nil
}

func useDriver() {
	dtmdriver.Register(driver{})
	must(0, dtmdriver.Use(driver{}.GetName()))
}

// goZero registers itself with go-zero's publisher, and dials through go-zero's resolvers.
type goZero struct {
	overGrpc
}

func newGoZero(coordinator, own string, hosts []string) goZero {
	useDriver()
	zeroresolver.Register()
	must(0, discov.NewPublisher(hosts, "stock.rpc", own).KeepAlive())
	return goZero{newGrpc(coordinator, zeroresolver.BuildDiscovTarget(hosts, "stock.rpc"))}
}

// kratosApp is a Kratos application, and dials through Kratos's resolvers.
type kratosApp struct {
	overGrpc
	registry etcdRegistry
}

func newKratos(coordinator string, hosts []string) kratosApp {
	useDriver()
	records := etcdRegistry{must(etcd.New(etcd.Config{Endpoints: hosts}))}
	resolver.Register(discovery.NewBuilder(records, discovery.WithInsecure(true)))
	return kratosApp{newGrpc(coordinator, "discovery:///stock"), records}
}

func (app kratosApp) serve(listener net.Listener) error {
	server := kratosgrpc.NewServer(
		kratosgrpc.Listener(listener),
		kratosgrpc.Address(listener.Addr().String()),
		kratosgrpc.Options(grpc.UnknownServiceHandler(handle)),
	)
	return kratos.New(kratos.Name("stock"), kratos.Server(server), kratos.Registrar(app.registry)).Run()
}

// etcdRegistry keeps Kratos's records under the same keys as its etcd plugin, which is a separate module.
type etcdRegistry struct {
	client *etcd.Client
}

func prefix(service string) string { return "/microservices/" + service + "/" }

func (r etcdRegistry) Register(ctx context.Context, instance *registry.ServiceInstance) error {
	_, err := r.client.Put(ctx, prefix(instance.Name)+instance.ID, string(must(json.Marshal(instance))))
	return err
}

func (r etcdRegistry) Deregister(ctx context.Context, instance *registry.ServiceInstance) error {
	_, err := r.client.Delete(ctx, prefix(instance.Name)+instance.ID)
	return err
}

func (r etcdRegistry) GetService(ctx context.Context, service string) ([]*registry.ServiceInstance, error) {
	found, err := r.client.Get(ctx, prefix(service), etcd.WithPrefix())
	if err != nil {
		return nil, err
	}
	instances := make([]*registry.ServiceInstance, len(found.Kvs))
	for i, record := range found.Kvs {
		if err := json.Unmarshal(record.Value, &instances[i]); err != nil {
			return nil, err
		}
	}
	return instances, nil
}

func (r etcdRegistry) Watch(ctx context.Context, service string) (registry.Watcher, error) {
	// The notice that the watch exists causes the first read.
	changes := r.client.Watch(ctx, prefix(service), etcd.WithPrefix(), etcd.WithCreatedNotify())
	return watcher(func() ([]*registry.ServiceInstance, error) {
		<-changes
		return r.GetService(ctx, service)
	}), nil
}

// watcher ends with the context of its watch.
type watcher func() ([]*registry.ServiceInstance, error)

func (next watcher) Next() ([]*registry.ServiceInstance, error) { return next() }
func (watcher) Stop() error                                     { return nil }
