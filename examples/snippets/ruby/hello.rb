require "rdkafka"

servers = ENV.fetch("CORELOG_BOOTSTRAP", "127.0.0.1:9092")

producer = Rdkafka::Config.new({ "bootstrap.servers": servers, "enable.idempotence": true }).producer
producer.produce(topic: "greetings", key: "ruby", payload: "Hello from Ruby").wait
producer.close

consumer = Rdkafka::Config.new({
  "bootstrap.servers": servers,
  "group.id": "hello-ruby",
  "auto.offset.reset": "earliest"
}).consumer
consumer.subscribe("greetings")
consumer.each do |message|
  puts "#{message.key}: #{message.payload}"
  break if message.key == "ruby"
end
consumer.close # Commits the offsets.
