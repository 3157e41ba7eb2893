import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.options.WatchOption;
import java.util.Scanner;
import java.util.concurrent.Semaphore;

/** For each number that it reads, grows to that many watchers and prints "ok". */
public class Watchers {
  public static void main(String[] arguments) throws Exception {
    Watch watch = Client.builder().endpoints(arguments[0]).build().getWatchClient();
    WatchOption notify = WatchOption.builder().withCreateNotify(true).build();
    Semaphore created = new Semaphore(0);
    Watch.Listener listener =
        Watch.listener(
            response -> created.release(),
            error -> {
              System.out.println(error);
              Runtime.getRuntime().halt(1);
            });

    int count = 0;
    for (Scanner input = new Scanner(System.in); input.hasNextInt(); ) {
      for (int wanted = input.nextInt(); count < wanted; count++) {
        watch.watch(ByteSequence.from("watched/" + count, UTF_8), notify, listener);
        created.acquire();
      }
      System.out.println("ok");
    }
    Runtime.getRuntime().halt(0);
  }
}
