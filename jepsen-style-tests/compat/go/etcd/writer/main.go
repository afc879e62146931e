// The client of `make helm-test`: writes numbered keys without a break, and notices a lost write at the next one.
//
//	writer ENDPOINT...
//
// GET :8080/report waits until every connection has written again, and counts the keys of each. It answers with three
// numbers about the time since the last report: the longest gap between two acknowledged writes of one connection in
// milliseconds, the acknowledged writes that were lost, and the milliseconds in which those were made.
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	// The Service chooses a member for each connection, so most faults hit at least one.
	connections    = 6
	writeInterval  = 100 * time.Millisecond
	requestTimeout = 2 * time.Second
	reportTimeout  = 3 * time.Minute
)

type findings struct {
	gap      time.Duration
	lost     int
	lostSpan time.Duration
}

func (f *findings) add(other findings) {
	*f = findings{max(f.gap, other.gap), f.lost + other.lost, max(f.lostSpan, other.lostSpan)}
}

type writer struct {
	client *clientv3.Client
	prefix string
	// When each key was acknowledged, by its number.
	acknowledged []time.Time
	lastSuccess  time.Time
	findings     findings
	reports      chan chan findings
}

func connect() *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{
		Endpoints: os.Args[1:],
		// Without pings, a connection to a zone that is cut off hangs for minutes. 10 s is gRPC's minimum.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 2 * time.Second,
		Logger:               zap.NewNop(),
	})
	if err != nil {
		log.Fatal(err)
	}
	return client
}

func (w *writer) key(number int) string {
	return fmt.Sprintf("%s%09d", w.prefix, number)
}

// write puts the next key, if the one before it exists.
func (w *writer) write() error {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	next := len(w.acknowledged)
	txn := w.client.Txn(ctx)
	if next > 0 {
		txn = txn.If(clientv3.Compare(clientv3.Version(w.key(next-1)), ">", 0))
	}
	response, err := txn.Then(clientv3.OpPut(w.key(next), "value")).Commit()
	if err != nil {
		return err
	}
	if !response.Succeeded {
		return w.check()
	}
	w.findings.add(findings{gap: time.Since(w.lastSuccess)})
	w.lastSuccess = time.Now()
	w.acknowledged = append(w.acknowledged, w.lastSuccess)
	return nil
}

// check counts the acknowledged keys. If some are missing, it records the loss, and writing goes on from that count.
func (w *writer) check() error {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	end := clientv3.WithRange(w.key(len(w.acknowledged)))
	response, err := w.client.Get(ctx, w.prefix, end, clientv3.WithCountOnly())
	if err != nil {
		return err
	}
	if lost := w.acknowledged[response.Count:]; len(lost) > 0 {
		log.Printf("%s: LOST %d of %d writes", w.prefix, len(lost), len(w.acknowledged))
		w.findings.add(findings{lost: len(lost), lostSpan: lost[len(lost)-1].Sub(lost[0])})
		w.acknowledged = w.acknowledged[:response.Count]
	}
	return nil
}

func (w *writer) run() {
	var report chan findings
	for range time.Tick(writeInterval) {
		if report == nil && len(w.reports) > 0 {
			report = <-w.reports
		}
		before := w.lastSuccess
		if err := w.write(); err != nil {
			log.Printf("%s: %v", w.prefix, err)
		} else if report != nil && w.lastSuccess != before && w.check() == nil {
			report <- w.findings
			report, w.findings = nil, findings{}
			// Otherwise the connections would gather on the members that earlier steps have not disturbed.
			w.client.Close()
			w.client = connect()
		}
	}
}

func main() {
	log.SetFlags(log.Ltime | log.Lmicroseconds)
	var writers []*writer
	for number := range connections {
		prefix := fmt.Sprintf("writer/%d/%d/", time.Now().Unix(), number)
		w := &writer{client: connect(), prefix: prefix, lastSuccess: time.Now(), reports: make(chan chan findings, 1)}
		writers = append(writers, w)
		go w.run()
	}

	var oneReport sync.Mutex
	http.HandleFunc("/report", func(out http.ResponseWriter, _ *http.Request) {
		oneReport.Lock()
		defer oneReport.Unlock()
		var all findings
		timeout := time.After(reportTimeout)
		for _, w := range writers {
			report := make(chan findings, 1)
			w.reports <- report
			select {
			case one := <-report:
				all.add(one)
			case <-timeout:
				log.Fatalf("%s: no write for %v", w.prefix, reportTimeout)
			}
		}
		fmt.Fprintln(out, all.gap.Milliseconds(), all.lost, all.lostSpan.Milliseconds())
	})
	log.Fatal(http.ListenAndServe(":8080", nil))
}
