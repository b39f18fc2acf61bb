package main

import (
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

// messageCounter is a delegate that counts user messages.
type messageCounter struct{ received atomic.Int64 }

func (c *messageCounter) NodeMeta(int) []byte             { return nil }
func (c *messageCounter) NotifyMsg([]byte)                { c.received.Add(1) }
func (c *messageCounter) GetBroadcasts(int, int) [][]byte { return nil }
func (c *messageCounter) LocalState(bool) []byte          { return nil }
func (c *messageCounter) MergeRemoteState([]byte, bool)   {}

// runReliable measures SendReliable between two nodes without encryption. The arguments are the
// numbers of messages, of senders, and of bytes in a message.
func runReliable(args []string, out io.Writer) error {
	var numbers [3]int
	for i := range numbers {
		number, err := strconv.Atoi(args[i])
		if err != nil || number < 1 {
			return fmt.Errorf("%q is not a positive number", args[i])
		}
		numbers[i] = number
	}
	messages, senders, length := numbers[0], numbers[1], numbers[2]
	corpus := newCorpus(length)
	counter := &messageCounter{}
	var nodes [2]*memberlist.Memberlist
	for i, name := range []string{"a", "b"} {
		config := memberlist.DefaultLANConfig()
		config.Name, config.BindAddr, config.BindPort = name, "127.0.0.1", 0
		config.Delegate, config.LogOutput = counter, io.Discard
		// Compression costs Go more time than it saves for small messages.
		config.EnableCompression = false
		node, err := memberlist.Create(config)
		if err != nil {
			return err
		}
		nodes[i] = node
	}
	receiver := nodes[1].LocalNode()
	began := time.Now()
	var sent atomic.Int64
	var running sync.WaitGroup
	for range senders {
		running.Add(1)
		go func() {
			defer running.Done()
			for range messages / senders {
				if nodes[0].SendReliable(receiver, corpus.payload(length)) == nil {
					sent.Add(1)
				}
			}
		}()
	}
	running.Wait()
	// SendReliable has no receipt, so a message may still be on its way, or lost.
	ended := time.Now()
	for counter.received.Load() < sent.Load() && time.Since(ended) < 5*time.Second {
		time.Sleep(100 * time.Microsecond)
	}
	received := counter.received.Load()
	return json.NewEncoder(out).Encode(map[string]any{
		"per_second": float64(received) / time.Since(began).Seconds(),
		"failed":     int64(messages) - received,
		"port":       receiver.Port,
	})
}
