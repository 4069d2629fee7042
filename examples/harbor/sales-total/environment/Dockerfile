FROM debian:13
WORKDIR /app
RUN echo order,units >sales.csv && for order in $(seq 200); do echo "$order,$((order % 7))"; done >>sales.csv
