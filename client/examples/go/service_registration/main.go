// Registers a service under a lease, so that its key disappears when the process dies.
//
//	go run ./service_registration 127.0.0.1:23790
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: service_registration ENDPOINT,...")
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(os.Args[1], ","),
		// Without an agent, only pings make the client leave a frozen member.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 3 * time.Second,
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := run(ctx, client); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, client *clientv3.Client) error {
	// A session is a lease that is renewed in the background.
	session, err := concurrency.NewSession(client, concurrency.WithTTL(30), concurrency.WithContext(ctx))
	if err != nil {
		return err
	}
	key := fmt.Sprintf("services/web/%x", session.Lease())
	_, err = client.Put(ctx, key, "10.0.0.7:8080", clientv3.WithLease(session.Lease()))
	if err != nil {
		return err
	}

	// Callers find the instances by the prefix, and could watch it.
	instances, err := client.Get(ctx, "services/web/", clientv3.WithPrefix())
	if err != nil {
		return err
	}
	if instances.Count == 0 {
		return errors.New("not registered")
	}
	fmt.Printf("web is at %s\n", instances.Kvs[0].Value)

	serveRequests := time.After(500 * time.Millisecond)
	select {
	case <-session.Done():
		return errors.New("no longer registered")
	case <-serveRequests:
	}

	// Deletes the key now instead of after the TTL.
	if err := session.Close(); err != nil {
		return err
	}
	if instances, err = client.Get(ctx, "services/web/", clientv3.WithPrefix()); err != nil {
		return err
	}
	fmt.Println(instances.Count, "instances after the shutdown")
	if instances.Count != 0 {
		return errors.New("the key has outlived its lease")
	}
	return nil
}
