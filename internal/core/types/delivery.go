package types

import (
	"context"
	"time"
)

// Delivery describes a client's request that a reload or a failover may repeat on the client's behalf. Clients cannot set it.
type Delivery struct {
	// Arrival is when the first daemon received the request.
	Arrival time.Time
	// Attempt is a UUID for this try of the request. It is empty unless a failover can repeat the request.
	Attempt string
	// Abandoned has the earlier attempts. They may have taken effect, but the client gets none of their responses.
	Abandoned []string
}

type deliveryKey struct{}

// WithDelivery returns a context for a request.
func WithDelivery(ctx context.Context, d Delivery) context.Context {
	return context.WithValue(ctx, deliveryKey{}, d)
}

// DeliveryOf returns the Delivery of a context, or the zero value.
func DeliveryOf(ctx context.Context) Delivery {
	d, _ := ctx.Value(deliveryKey{}).(Delivery)
	return d
}
