// Repeats a put with an idempotency key, and shows that the cluster executes it once.
//
//	go run ./idempotent_put 127.0.0.1:23790
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: idempotent_put ENDPOINT,...")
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
	// One key for each logical write, and the same key for all its repetitions.
	order := "order-" + rand.Text()
	once := metadata.AppendToOutgoingContext(ctx, "holdfast-idempotency-key", order, "holdfast-idempotency-ttl", "3600")
	// After a timeout, an application would repeat the put like this.
	for range 2 {
		if _, err := client.Put(once, "orders/"+order, "paid"); err != nil {
			return err
		}
	}

	stored, err := client.Get(ctx, "orders/"+order)
	if err != nil {
		return err
	}
	fmt.Printf("sent 2 times, executed %d time\n", stored.Kvs[0].Version)
	if stored.Kvs[0].Version != 1 {
		return errors.New("the put was executed twice")
	}
	return nil
}
