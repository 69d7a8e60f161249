using System;
using Confluent.Kafka;

var servers = Environment.GetEnvironmentVariable("CORELOG_BOOTSTRAP") ?? "127.0.0.1:9092";

var producerConfig = new ProducerConfig { BootstrapServers = servers, EnableIdempotence = true };
using var producer = new ProducerBuilder<string, string>(producerConfig).Build();
var greeting = new Message<string, string> { Key = "dotnet", Value = "Hello from .NET" };
await producer.ProduceAsync("greetings", greeting);

var consumerConfig = new ConsumerConfig
{
    BootstrapServers = servers,
    GroupId = "hello-dotnet",
    AutoOffsetReset = AutoOffsetReset.Earliest,
};
using var consumer = new ConsumerBuilder<string, string>(consumerConfig).Build();
consumer.Subscribe("greetings");
while (true)
{
    var message = consumer.Consume().Message;
    Console.WriteLine($"{message.Key}: {message.Value}");
    if (message.Key == "dotnet") break;
}
consumer.Close(); // Commits the offsets.
