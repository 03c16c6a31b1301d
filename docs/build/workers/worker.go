// A worker that shares a lock and keys with others, through HTTP alone.
//
//	go run worker.go NAME JOBS TOTAL
//
// It does JOBS jobs under the lock, prints the jobs of all workers, and ends when there are TOTAL.
package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

var (
	nodes = strings.Split(cmp.Or(os.Getenv("NODES"), "localhost:13800,localhost:13801,localhost:13802"), ",")
	done  = url.QueryEscape("{jobs}/done/")
	turn  atomic.Int64
)

type object = map[string]any

// The fields of answers and events that this program reads.
type answer struct {
	Status, Lease                           int64
	Error, Fence, Event, Key, Value, Cursor string
	Items                                   []answer
}

func send(ctx context.Context, method, path string, body []byte, idempotencyKey string) (*http.Response, error) {
	node := nodes[int(turn.Load())%len(nodes)]
	request, err := http.NewRequestWithContext(ctx, method, "http://"+node+path, bytes.NewReader(body))
	if err != nil {
		log.Fatal(err)
	}
	if token := os.Getenv("DHT_TOKEN"); token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	if idempotencyKey != "" {
		request.Header.Set("Idempotency-Key", idempotencyKey)
	}
	return http.DefaultClient.Do(request)
}

// Repeats a request at one node after the other, until one answers it.
func call(method, path string, body object, idempotencyKey string) answer {
	var text []byte
	if body != nil {
		text, _ = json.Marshal(body)
	}
	for ; ; pause() {
		ctx, cancel := context.WithTimeout(context.Background(), 15*time.Second)
		found := answer{Status: 503}
		if response, err := send(ctx, method, path, text, idempotencyKey); err == nil {
			if json.NewDecoder(response.Body).Decode(&found) == nil {
				found.Status = int64(response.StatusCode)
			}
			response.Body.Close()
		}
		cancel()
		if found.Status < 300 || slices.Contains([]int64{404, 409, 410}, found.Status) {
			return found
		}
		if found.Status < 500 && found.Status != 429 {
			log.Fatal(found.Error)
		}
	}
}

// Waits a moment, and chooses the next node.
func pause() {
	turn.Add(1)
	time.Sleep(100 * time.Millisecond)
}

// Takes the next number under the lock. Returns false if the lock was not to be had, or was lost.
func doJob(name string) bool {
	lease := call("POST", "/kvs/leases", object{"ttl_ms": 10_000}, "").Lease
	defer call("DELETE", fmt.Sprint("/kvs/leases/", lease), nil, "")
	lock := call("PUT", "/kvs/locks/jobs", object{"lease": lease, "wait_ms": 5000, "holder": name}, "")
	if lock.Status != 200 {
		return false
	}
	last, _ := strconv.Atoi(call("GET", "/kvs/keys/last-job", nil, "").Value)
	number := strconv.Itoa(last + 1)
	steps := []object{{"set": "last-job", "value": number}, {"set": "{jobs}/done/" + number, "value": name}}
	return call("POST", "/kvs/transactions", object{"then": steps, "fence": lock.Fence}, rand.Text()).Status == 200
}

// Calls `take` with the events after a cursor, until it returns false, or the stream ends or is silent.
func eventsAfter(cursor string, take func(answer) bool) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	silence := time.AfterFunc(30*time.Second, cancel)
	response, err := send(ctx, "GET", "/kvs/watch?prefix="+done+"&cursor="+cursor, nil, "")
	if err != nil {
		return
	}
	defer response.Body.Close()
	for lines := bufio.NewScanner(response.Body); lines.Scan(); silence.Reset(30 * time.Second) {
		var event answer
		data, isEvent := strings.CutPrefix(lines.Text(), "data: ")
		if isEvent && json.Unmarshal([]byte(data), &event) == nil && !take(event) {
			return
		}
	}
}

// Prints each job once: first those of a list, and then the changes since that list.
func follow(total int) {
	seen := map[string]bool{}
	show := func(job answer) bool {
		if job.Key != "" && !seen[job.Key] {
			seen[job.Key] = true
			fmt.Println(job.Key, job.Value)
		}
		return len(seen) < total
	}
	for ; len(seen) < total; pause() {
		list := call("GET", "/kvs/list?prefix="+done, nil, "")
		for _, job := range list.Items {
			show(job)
		}
		eventsAfter(list.Cursor, show)
	}
}

func main() {
	var name string
	var jobs, total int
	if _, err := fmt.Sscan(strings.Join(os.Args[1:], " "), &name, &jobs, &total); err != nil {
		log.Fatal("give NAME JOBS TOTAL")
	}
	followed := make(chan bool)
	go func() { follow(total); close(followed) }()
	for jobs > 0 {
		if doJob(name) {
			jobs--
		}
	}
	<-followed
}
