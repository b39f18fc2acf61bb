package main

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"reflect"
	"time"
	_ "unsafe" // for go:linkname

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/serf/serf"
)

// Messages that Serf does not export. The names and types of the fields are part of the wire
// format.

type leave struct {
	LTime serf.LamportTime
	Node  string
	Prune bool
}

type join struct {
	LTime serf.LamportTime
	Node  string
}

type pushPull struct {
	LTime        serf.LamportTime
	StatusLTimes map[string]serf.LamportTime
	LeftMembers  []string
	EventLTime   serf.LamportTime
	Events       []*eventsAt
	QueryLTime   serf.LamportTime
}

type eventsAt struct {
	LTime  serf.LamportTime
	Events []pastEvent
}

type pastEvent struct {
	Name    string
	Payload []byte
}

type userEvent struct {
	LTime   serf.LamportTime
	Name    string
	Payload []byte
	CC      bool
}

type query struct {
	LTime       serf.LamportTime
	ID          uint32
	Addr        []byte
	Port        uint16
	SourceNode  string
	Filters     [][]byte
	Flags       uint32
	RelayFactor uint8
	Timeout     time.Duration
	Name        string
	Payload     []byte
}

type queryResponse struct {
	LTime   serf.LamportTime
	ID      uint32
	From    string
	Flags   uint32
	Payload []byte
}

type keyRequest struct {
	Key []byte
}

type keyResponse struct {
	Result     bool
	Message    string
	Keys       []string
	PrimaryKey string
}

type relayHeader struct {
	DestAddr net.UDPAddr
	DestName string
}

// bodies has the type of each kind of message, at the number of the kind.
var bodies = []reflect.Type{
	reflect.TypeFor[leave](),
	reflect.TypeFor[join](),
	reflect.TypeFor[pushPull](),
	reflect.TypeFor[userEvent](),
	reflect.TypeFor[query](),
	reflect.TypeFor[queryResponse](),
	reflect.TypeFor[serf.Member](),
	reflect.TypeFor[keyRequest](),
	reflect.TypeFor[keyResponse](),
}

const relayKind = 9

//go:linkname decodeMessage github.com/hashicorp/serf/serf.decodeMessage
func decodeMessage(buf []byte, out any) error

//go:linkname encodeMessage github.com/hashicorp/serf/serf.encodeMessage
func encodeMessage(kind uint8, body any, newTimeFormat bool) ([]byte, error)

//go:linkname encodeRelayMessage github.com/hashicorp/serf/serf.encodeRelayMessage
func encodeRelayMessage(kind uint8, addr net.UDPAddr, name string, body any) ([]byte, error)

// message is a message of any kind. Only a relayed one has a header.
type message struct {
	relay *relayHeader
	kind  uint8
	body  any // a pointer to one of the bodies
}

func decode(frame []byte) (message, error) {
	var m message
	if len(frame) > 0 && frame[0] == relayKind {
		// Serf has no function for this step. Its delegate reads the header in the same way.
		m.relay = new(relayHeader)
		rest := bytes.NewReader(frame[1:])
		if err := codec.NewDecoder(rest, &codec.MsgpackHandle{}).Decode(m.relay); err != nil {
			return m, err
		}
		frame = frame[len(frame)-rest.Len():]
	}
	if len(frame) == 0 {
		return m, errors.New("the message is empty")
	}
	m.kind = frame[0]
	if int(m.kind) >= len(bodies) {
		return m, fmt.Errorf("the message has the unknown kind %d", m.kind)
	}
	m.body = reflect.New(bodies[m.kind]).Interface()
	return m, decodeMessage(frame[1:], m.body)
}

func (m message) encode() ([]byte, error) {
	if m.relay != nil {
		return encodeRelayMessage(m.kind, m.relay.DestAddr, m.relay.DestName, m.body)
	}
	return encodeMessage(m.kind, m.body, false)
}
